"""Long-running applications with pivots, whose workers are killed and whose workflows are terminated and reset.

The applications are a subscription, a payout run and orders whose payment settles later. A scripted operator runs the
commands that the alerts print. These stories are release checks, and docs/reports/application-trial.md lists them.
"""
