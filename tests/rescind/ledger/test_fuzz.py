"""The protocol, locks and approvals under random interleavings.

`RESCIND_FUZZ_SAGAS` sets the number of sagas, and `RESCIND_SEED` selects others. `make soak` runs 120 per case.
"""

import os

import pytest

from rescind.ledger import Ledger
from tests.rescind.ledger.fuzz.check import fuzz
from tests.rescind.ledger.fuzz.gates import fuzz_gates
from tests.rescind.ledger.fuzz.locks import fuzz_locks

SAGAS = int(os.environ.get("RESCIND_FUZZ_SAGAS", "120"))
SEED = int(os.environ.get("RESCIND_SEED", "1"))

pytestmark = [pytest.mark.ci, pytest.mark.timeout(600 + SAGAS)]
sizes = pytest.mark.parametrize(
    "sagas", [12, pytest.param(SAGAS, marks=pytest.mark.trial)], ids=["few", "many"]
)


@sizes
@pytest.mark.parametrize("deadlines_kept", [True, False])
async def test_random_interleavings_cause_no_false_clean_or_hidden_duplicate(
    ledger: Ledger, deadlines_kept: bool, sagas: int
) -> None:
    """No saga is reported clean while an effect remains, and no duplicate goes unnoticed."""
    assert (await fuzz(ledger, seed=SEED, sagas=sagas, deadlines_kept=deadlines_kept)).bad == []


@sizes
@pytest.mark.parametrize("locks", [True, False])
async def test_random_contention_loses_no_write_and_leaks_no_lock(
    ledger: Ledger, locks: bool, sagas: int
) -> None:
    """Every saga ends, none removes or exposes another's write, and no lock is left behind."""
    findings = await fuzz_locks(ledger, seed=SEED, sagas=sagas, locks=locks)
    assert findings.bad == []
    assert findings.ended["commit"]


@sizes
async def test_random_decisions_admit_no_call_without_its_approvals(ledger: Ledger, sagas: int) -> None:
    """A call needs enough valid approvals of its request, no approval admits two, and a rejection is final."""
    assert (await fuzz_gates(ledger, seed=SEED, sagas=sagas)).bad == []
