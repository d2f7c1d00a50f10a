"""The effect ledger: a PostgreSQL record, independent of Temporal, of what every step did and its current state."""
