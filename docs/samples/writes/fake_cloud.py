"""A fake provider of payments, points, logins, groups and plans. It ignores a repeated idempotency key."""

from collections import Counter
from dataclasses import dataclass


class CardDeclined(Exception):
    """Nothing was charged."""


class LoginExists(Exception):
    """Nothing was created."""


@dataclass
class Entry:
    id: str
    tenant: str
    key: str
    is_reversed: bool = False


class Cloud:
    def __init__(self) -> None:
        self.entries: dict[str, Entry] = {}
        self.totals = Counter[tuple[str, str]]()
        self.logins = set[str]()
        self.members = set[tuple[str, str]]()
        self.plans: dict[str, str] = {}
        self.trials: dict[str, str] = {}

    def book(self, book: str, tenant: str, amount: int, *, key: str) -> str:
        if key not in self.entries:
            self.entries[key] = Entry(key, tenant, key)
            self.totals[book, tenant] += amount
        return key

    def reverse(self, book: str, entry: str, amount: int) -> None:
        if not self.entries[entry].is_reversed:
            self.entries[entry].is_reversed = True
            self.totals[book, self.entries[entry].tenant] -= amount

    def search(self, tenant: str, *, key: str) -> Entry | None:
        entry = self.entries.get(key)
        return entry if entry and entry.tenant == tenant else None
