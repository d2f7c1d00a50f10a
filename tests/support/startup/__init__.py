"""The folder that `sdk_limits.py` puts on the `PYTHONPATH` of a program."""
