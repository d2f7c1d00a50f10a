"""The provider matrix: ordinary providers, crossed with declarations, neighbours and faults.

It has thirteen kinds of provider, such as get-or-create and lagging reads. No declaration may do harm without reporting
it, and a recommended one may do none. To repeat one cell, pass its name to `pytest -k`.
"""
