"""Locks and conflict detection under random interleavings, and with one rule removed."""

import pytest

from rescind.ledger import Ledger
from tests.rescind.ledger.fuzz.locks import fuzz_locks
from tests.rescind.ledger.fuzz.rules import Rule
from tests.rescind.ledger.test_fuzz import SAGAS, SEED

pytestmark = [pytest.mark.release, pytest.mark.timeout(120 + SAGAS)]

RULES: dict[str, Rule] = {
    "only equal paths exclude each other": (
        "locks.sql",
        "as wanted, overlapping_locks(wanted) as l",
        "as wanted join overlapping_locks(wanted) as l on l.path = wanted",
    ),
    "locks are released when the unwind begins": ("locks.sql", " or has_active_effects(this)", ""),
    "later writes are ignored": ("undo.sql", "conflict_saga := other_saga;", "conflict_saga := null;"),
}


@pytest.mark.parametrize("locks", [True, False])
async def test_random_contention_loses_no_write_and_leaks_no_lock(ledger: Ledger, locks: bool) -> None:
    """Every saga ends, none removes or exposes another's write, and no lock is left behind."""
    findings = await fuzz_locks(ledger, seed=SEED, sagas=SAGAS, locks=locks)
    assert findings.bad == []
    assert findings.ended["commit"]


@pytest.mark.parametrize("broken", RULES, indirect=True)
async def test_removed_rule_is_found(broken: Ledger) -> None:
    assert (await fuzz_locks(broken, seed=SEED, sagas=1000, locks=True)).bad
