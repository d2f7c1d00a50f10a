"""What every activity of a worker shares: its state, the ledger, threads, interceptors and failures."""
