"""The fake bank of the adoption guide. It books each key once, and never forgets a key."""

from collections import defaultdict

entries: dict[str, tuple[str, str, int]] = {}
balances: defaultdict[str, int] = defaultdict(lambda: 100)


class Declined(Exception):
    pass


def book(account: str, amount: int, key: str) -> str:
    if key not in entries:
        if account == "closed" or balances[account] + amount < 0:
            raise Declined(f"{account} cannot book {amount}")
        balances[account] += amount
        entries[key] = f"entry-{len(entries) + 1}", account, amount
    return entries[key][0]


def find(key: str) -> str | None:
    return entries[key][0] if key in entries else None
