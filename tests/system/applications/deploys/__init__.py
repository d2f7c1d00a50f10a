"""The deploy trial: each edit of an application meets sagas in the states that it may affect.

It edits an application's source while its sagas are open, and compares the results with the table in docs/changes.md.
If you advise a new edit in an alert or in the manual, add it under its row in `edits.py`, with states from `states.py`.

CI runs a sample. `make trials` runs all cells on the current code and across an upgrade from 0.7.0. Its control
runs the cells that 0.7.0 fails. This command runs selected cells, and prints a folder whose `runs.txt` has their
commands, books and alerts:

    RESCIND_TRIAL_CELLS='add_lookup/* */approval' python -m pytest tests/system/applications/deploys -k current -s
"""
