"""The application trial: whole programs under a fault in each single request, with and without Rescind.

The programs run against an HTTP provider, while a proxy applies each of six faults to each single request in turn. Each
case runs as a hand-written saga, on the last release and on the current code. docs/reports/application-trial.md has the
rules and the figures.

CI runs the cases that once found a fault and a sample of the others, which `RESCIND_SEED` selects. `make trials`
runs all of them on the current code, and compares only those that alerted or did not end as their story does. `make
soak` compares all of them. This command runs all cases of one program. It prints the verdicts, and a folder with the
workers' logs and `runs.txt`, which lists each run's requests and alerts:

    RESCIND_TRIAL_PROGRAMS=trip python -m pytest tests/system/applications/test_trial.py -k whole -s

To add a program, copy `programs/tickets.py`. The trial finds the new file and its requests automatically.

1. Write the activities as a user would, with `post` and `find`. The provider accepts any collection. All programs share
   a worker, so give the activities and workflows names of their own.
2. Write the workflow by hand and with a `Saga`. Its first argument is the order's ID. The module must also run on the
   last release.
3. Write what a user would declare at first, and what the manual advises. Pass the keywords that old releases lack
   through `new_keywords`.
4. In `PROGRAM`, give a story that completes and one that rolls back, the writes that the provider declines, and the
   right books.

If a case fails, fix Rescind or the manual's advice. Do not adapt the activities, the first declarations or the judge to
the result.
"""
