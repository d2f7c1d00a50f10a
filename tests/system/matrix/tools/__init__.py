"""The failure matrix of single tools: each fault on the call, crossed with each on the undo.

`python -m tests.system.matrix.tools` regenerates docs/reports/failure-matrix-tools.md.
"""
