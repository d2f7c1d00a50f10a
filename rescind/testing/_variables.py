"""Sets an environment variable for a part of a test."""

import os
from collections.abc import Generator
from contextlib import contextmanager


@contextmanager
def set_variable(name: str, value: str) -> Generator[None]:
    """Set one variable inside the block.

    `mock.patch.dict` would rebuild the whole environment, which can crash a thread of Temporal's SDK that reads it.
    """
    before = os.environ.get(name)
    os.environ[name] = value
    try:
        yield
    finally:
        if before is None:
            os.environ.pop(name, None)
        else:
            os.environ[name] = before
