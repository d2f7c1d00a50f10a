"""The ledger schema version that this release uses.

A ledger supports workers of its own version and earlier ones, back to the version that its `serves` function returns.
Upgrade the ledger first, then the workers one by one. A function that this version no longer calls is dropped in the
next.
"""

VERSION = 5
