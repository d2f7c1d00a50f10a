"""What a repair tells a ledger that has lost writes. `ledger/rules/failover.txt` shows what the ledger does with it."""
