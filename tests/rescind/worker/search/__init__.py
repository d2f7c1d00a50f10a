"""An exhaustive search of one step's life: every sequence of faults and decisions, up to a number of disturbances.

`declarations.py` lists the steps, and `script.py` explains how a life is named. `provider.py`, `world.py`,
`plain_saga.py` and `judge.py` know nothing of Rescind. `activities.py`, `engine.py` and `workflows.py` run it,
and `explorer.py` lists the lives. `recording.py` keeps how they ended on 0.9.0.

A life runs from the step's first call to the operator's last command. Every declaration gets one disturbance, and those
that the manual recommends or a refusal prints get two. Close variants of a fault, such as a 502, and errors that never
end get no second one. Only the payment gets two with both HTTP errors and its own errors; the other steps get two with
one of these kinds. The judge checks that:

- no life ends with wrong books and without an alert about them, outside the limits in docs/reports/search.md;
- a life with right books on 0.9.0 keeps its books and its workflow's result, and stays quiet if it was, unless that
  release had guessed;
- no undisturbed life alerts, and no setter erases a later change;
- a step that is adopted from its lookup alerts, unless its only failure was one lost response.

CI runs a sample, and `make trials` runs all lives. The search's output counts the new alerts by cause, and names
the shortest life of each class. docs/reports/search.md has the counts of the lives that need an exemption.

    python -m tests.rescind.worker.search run --depth 1 'named/*'
    python -m tests.rescind.worker.search replay 'keys/key/keyed one/two/http refund#1:429s failed#1:retry'

Without arguments, `run` searches everything, and writes each life to `build/lives.jsonl`. `report` combines the files
of several runs. If you change the provider, the operator or the imitated workflows, run `record`, which searches
0.9.0's archive and rewrites `recorded/`.
"""
