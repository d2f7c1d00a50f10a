"""Enumerates every order of the ledger's calls for one step, against the real SQL.

`model.py` has the provider and the callers, `guarantees.py` what must hold, `database.py` runs the calls, and
`search.py` visits each state once. `pivot_models.py` and `pivot_search.py` do the same for the steps around a pivot.
"""
