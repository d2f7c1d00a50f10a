"""The same saga written twice: on plain Temporal and with Rescind."""
