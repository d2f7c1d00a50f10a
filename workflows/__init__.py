"""The three sagas, one in each file. `models.py` has their inputs and results.

The files that start with an underscore keep older programs and runs working. A new workflow needs none of them.
"""
