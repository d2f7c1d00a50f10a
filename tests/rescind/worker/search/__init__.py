"""An exhaustive search of one step's life: every sequence of faults and decisions, up to a number of disturbances.

`declarations.py` lists the steps, and `script.py` explains how a life is named. `provider.py`, `world.py`,
`plain_saga.py` and `judge.py` know nothing of Rescind. `activities.py`, `engine.py` and `workflows.py` run it,
and `explorer.py` lists the lives. `recording.py` keeps how they ended on 0.9.0.
"""
