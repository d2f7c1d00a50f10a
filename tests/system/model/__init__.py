"""Random combinations of steps, workflows, worker layouts, neighbours, operators and faults.

The model draws sagas of up to 12 steps, with random providers, worker layouts, neighbouring sagas, operators and
faults. Its workflows also make undeclared calls, continue after their commit, and are rolled back by handlers, reset,
timed out and retried. After recovery, it checks that:

- every remaining effect was committed or waived, or is named in an alert;
- nothing was applied twice, dependent steps were undone in reverse order, and other parties' data is intact;
- nothing was undone after a final commit or while an operator had to decide, and a reset of a sealed saga got its
  stored results;
- a provider without keys refunded at most once, also without a lookup and for manual work;
- a rollback from outside the block that passed an undeclared call, or a commit on a refunded payment, sent an alert,
  and no such alert came without a cause, or came again without naming a further call;
- a compensation that never returned and was not repeated, or a block's rollback after its final commit, sent exactly
  one alert;
- a step that was kept on its lookup's word alerted after several lost responses, and not after one;
- no saga committed or made its next step while an effect that it needs was pending;
- every workflow closed, and its result agrees with the provider and the ledger.

`make trials` draws 1,000 sagas, and `make soak` 4,000. A saga costs about one CPU second. To split a long run, give
each process `RESCIND_MODEL_SAGAS=500` and a `RESCIND_SEED` at least 500 apart. To repeat scenario `n123`, set
`RESCIND_SEED=123 RESCIND_MODEL_SAGAS=1`.

`test_wrongful_undos.py` has the smallest scenario for each unwanted undo, and `test_mutations.py` breaks the engine on
purpose to show that these checks can fail.
"""
