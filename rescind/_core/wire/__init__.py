"""Notes the requests of a step's call or compensation. They can withdraw a proof, but never supply one.

| Module | Job |
|---|---|
| `_meanings` | Decides what a write, a key and a read are, for the worker and for `check_saga` |
| `_senders` | Names the code that has sent a request |
| `_request_log` | Keeps the requests of one call, and finds the doubts that they raise |
| `_http`, `_redis` | Wrap the clients' public methods |
| `_current_log`, `_watching` | Give the wrappers the running call's log, and install them |
"""
