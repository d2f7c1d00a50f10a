"""The chaos trial: orders on four real servers and two workers, under overlapping faults.

It runs four-step orders on PostgreSQL, MongoDB, MySQL and MinIO with two worker processes, under overlapping faults of
the workers, the servers and the network. `judge.py` compares the providers' own records with each order's workflow,
report, ledger and alerts. docs/reports/chaos-trial.md has the method and the figures.

The release check runs five fixed orders. `make trials` runs 210 sagas with real delays, and prints its figures.
`make soak` runs three seeds of 340, and a hand-written saga on the same schedules. `RESCIND_CHAOS_SAGAS` sets the size,
and `RESCIND_SEED` the first seed. A seed fixes the schedule but not the timing, so a failure may not repeat. The test's
`tmp_path` keeps the logs, and the journal and history of each unusual order.
"""
