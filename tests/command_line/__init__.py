"""Tests of `starter.py` and `worker.py`."""
