"""The production soak: a steady load on four workers, with restarts, kills and a database switchover.

It runs only with `RESCIND_SOAK=1`. For 30 minutes (`RESCIND_SOAK_MINUTES`), it starts one saga per second
(`RESCIND_SOAK_RATE`) on four workers. It restarts and kills workers, and switches the ledger over to a standby. It
fails on an alert, on memory growth, and if the provider disagrees with a workflow's result or the ledger.
"""
