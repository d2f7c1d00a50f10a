"""The failure matrix: every step of the saga meets every trouble, and the outside world says how it ended.

It crosses each provisioning step with rejections, lost responses, late calls, cancellation, SIGKILL and SIGSTOP, and
compares the external state with what each saga reported. It runs on the local stack, not on hosted providers. `python
-m tests.system.matrix` regenerates docs/reports/failure-matrix.md.
"""
