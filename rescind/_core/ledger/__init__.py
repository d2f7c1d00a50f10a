"""The effect ledger: a PostgreSQL record, independent of Temporal, of what every step did and its current state.

The rules are the scripts in `sql/`, and the Python modules are their client. Start with `Ledger` in `_client.py`. Each
call goes through `_connection.py`, which encodes its arguments with `_values.py` and gets a connection from `_pool.py`.
"""
