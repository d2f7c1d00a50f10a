"""The systems under test. Each module defines one as its `Saga` class."""
