"""Cuts the ledger of a recorded run, repairs it from the histories, and compares it with what was lost.

This suite plays scenarios with more decisions, and copies each saga's rows at every commit. It repairs an earlier copy
from the histories of a later moment, also during calls and after a killed repair, and compares the result with the rows
of that moment. A cut fails if it could repeat a call or an undo, overrule a decision, lose a hold, commit or pivot, or
hide an open step. The suite then rolls back each saga in both ledgers, without a provider, and compares which
compensations are admitted and what they receive. What no history can show is an exemption.

CI runs 200 cuts, and `make trials` 5,100 over three seeds. `-k seed1` selects one, and with
`RESCIND_CUT_RECORDINGS=FOLDER` later runs repeat only the comparison.
"""
