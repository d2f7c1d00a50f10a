"""Random plans over all tools, through random faults of their providers.

`make soak` draws 200 plans, and `RESCIND_MODEL_PLANS` sets another number. Shrinking a plan depends on real time, so
rerun a shrunk failure before you trust it.
"""
