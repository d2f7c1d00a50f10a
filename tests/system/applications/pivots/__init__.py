"""Long-running applications with pivots, whose workers are killed and whose workflows are terminated and reset.

The applications are a subscription, a payout run and orders whose payment settles later. A scripted operator runs the
commands that the alerts print. The release check plays one story, and `make trials` the others.
docs/reports/application-trial.md lists them.
"""
