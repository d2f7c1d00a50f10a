"""Sagas with a point of no return.

They share the model's workflows, provider and deployment. Their workflows wait for an operator, and can be reset until
they commit, so they have a generator, a driver, an operator and an oracle of their own.

About one of the model's sagas in six has a pivot. Its operator acts only on alerts, and confirms, declares absent,
approves, rejects, resets, keeps or undoes. Nothing up to a pivot that took effect may be undone without the operator,
no step may take effect twice after a reset, and only a saga that waits or is unfinished may have an alert. Scenario
`n0123` is drawn together with `n123`.

`test_random_series.py` is a trial of 200 sagas with pivots, up to three in a workflow: with and without keys,
in handlers and later runs, with locks, a neighbour or a restart, and encryption. Pending payments settle or are
declined, some arguments come from `uuid4()`, and the operator uses `resume`. An unfinished saga must hold up its lock's
next holder, a restart and later sagas without a key, and no others. No resume may discard another saga's work. Scenario
`n00123` has seed 123.
"""
