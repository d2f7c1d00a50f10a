"""Enumerates every order of the ledger's calls for one step, against the real SQL.

`model.py` has the provider and the callers, `guarantees.py` what must hold, `database.py` runs the calls, and
`search.py` visits each state once. `pivot_models.py` and `pivot_search.py` do the same for the steps around a pivot.

The search uses no seed. It covers up to two attempts and two undos, late and resent reports, resets and a takeover. It
checks the guarantees in every state, and prints the shortest order that breaks one. The searches for an idempotent step
and for one with a lookup are trials. `make soak` also plants faults in the SQL, to show that the checks can
fail.

Run all of `test_orders.py` after you change a function that a step calls, and turn an order that fails into a line in
`rules/`. `test_pivot_orders.py` covers the calls around a running pivot, a later step that fails and is reset, a keyed
pivot beside a later saga, and a pending step that is paid or declined.
"""
