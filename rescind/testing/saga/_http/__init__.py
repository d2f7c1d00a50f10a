"""Fails a step's own HTTP requests inside its client, so that the step's error handling runs.

All other faults are raised around a step's function, which therefore sees only a healthy provider.

| Module | Job |
|---|---|
| `_requests` | Describes a request and its failure, whatever the client |
| `_clients` | Reads each client's requests, and builds its responses and errors |
| `_redis` | Loses the reply to a Redis command that a repeat doubles |
| `_transports` | Wraps the clients' transports while a check runs, and passes a step's requests to its hook |
| `_injector` | Counts one run's requests, and fails the planned one |
| `_plan` | Chooses the runs, and makes them |
| `_verdicts` | Decides whether a run shows a mistake of its step, and names the fix |
"""
