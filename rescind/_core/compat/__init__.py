"""Code that only the workflows of earlier releases need, to replay and to finish. It is frozen.

Code belongs here if it could be deleted once no such workflow remains. An old branch of a few lines stays beside its
patch check. A check must keep its position among a workflow's commands, because that position decides replay.
`tests/compat/patches/before/` has the histories that run this code.

Each module obeys the import rules of the layer that it serves, which `tests/rescind/test_imports.py` lists. This file
imports nothing, so that workflow code does not load the worker's modules through it.

Delete a module together with the patch that its docstring names. `saga/_patches.py` says when each patch can go.
"""
