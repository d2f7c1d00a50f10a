"""Compares how reliably different systems undo sagas: `python -m benchmarks.undo`."""
