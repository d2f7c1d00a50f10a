"""What workflow, worker and ledger tell each other: plain data, with no code of any side."""
