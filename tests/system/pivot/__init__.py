"""Transfers between two banks, whose deposit is the pivot.

The deposit has a lookup but no compensation. The test loses requests and responses, kills workers, cancels, terminates
and resets workflows at each step, and promotes a standby that lacks recent announcements. The books must balance, and
only a saga that was stopped past its deposit may need an operator or have an alert. The test then resumes those sagas,
whose arguments come from `uuid4()`, and checks the books again. `pytest -s` prints how often each fault occurred.

The release check and `make soak` run 1,000 transfers. `RESCIND_PIVOT_TRANSFERS` sets another number, of at least 30.
"""
