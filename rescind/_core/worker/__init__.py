"""Activity wrappers that record each tool call in the ledger before and after it runs."""
