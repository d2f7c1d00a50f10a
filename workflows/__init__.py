"""The three sagas, one in each file. `models.py` has their inputs and results.

A new workflow can define its input in its own file, as a dataclass or any pydantic model. It needs none of the files
that start with an underscore, which keep older programs and runs working.
"""
