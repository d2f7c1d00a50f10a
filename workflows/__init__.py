"""The three sagas, one in each file. `models.py` has their inputs and results.

A new workflow can define its input in its own file, as a dataclass or any pydantic model.
"""
