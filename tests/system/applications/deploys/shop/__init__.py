"""The source that the trial copies and edits. Each copy is a package of its own, with `steps.py` or `tools.py`."""
