"""The fuzzer finds each rule of the protocol that is taken out; two in `make test-all`, and all in the soak."""

import pytest

from rescind.ledger import Ledger
from tests.rescind.ledger.fuzz.check import fuzz
from tests.rescind.ledger.fuzz.rules import Rule

pytestmark = pytest.mark.release

RULES: dict[str, Rule] = {
    "a refusal after an unproven attempt is taken as absent": (
        "forward.sql",
        "    if become.unproven = '{}' and (",
        "    if final or become.unproven = '{}' and (",
    ),
    "the lookup is believed while an attempt is in flight": (
        "forward.sql",
        "if was.landing > clock_timestamp() then",
        "if false then",
    ),
    "a call is sent again with neither lookup nor key": (
        "forward.sql",
        "if was.repeat = 'never' then",
        "if false then",
    ),
    "a lookup is not asked for": ("forward.sql", "ask := true;", "ask := false;"),
    "absent is believed before the landing": (
        "settle.sql",
        "verdict = 'absent' and was.landing > clock_timestamp()",
        "false",
    ),
    "a stray report reopens nothing": (
        "journal.sql",
        "when 'closed' then become.state in ('applied', 'in_doubt')",
        "when 'closed' then false",
    ),
    "the second attempt's picture replaces the first one's": (
        "forward.sql",
        "if was.before is null or was.unproven = array[attempt_n] then",
        "if true then",
    ),
    "a seal does not look at what is unsettled": (
        "saga.sql",
        "where saga = saga_id and (dirty or state in ('intended', 'undoing', 'stuck', 'in_doubt'))",
        "where false",
    ),
    "an undo may be followed by a begin": ("forward.sql", "if this.state <> 'open' then", "if false then"),
}

ALWAYS_RUN = (
    "a refusal after an unproven attempt is taken as absent",
    "absent is believed before the landing",
)
CASES = [pytest.param(rule, marks=() if rule in ALWAYS_RUN else pytest.mark.release) for rule in RULES]


@pytest.mark.timeout(600)
@pytest.mark.parametrize("broken", CASES, indirect=True)
async def test_rule_that_is_taken_out(broken: Ledger) -> None:
    """Within a few hundred sagas one is reported clean while an effect stands, or happens twice unseen.

    On a machine that is busy fewer attempts overlap, so that it may take some thousand.
    """
    for seed in range(400):
        findings = await fuzz(broken, seed=seed, sagas=60, deadlines_kept=seed % 2 == 0, stop_at_first=True)
        if findings.bad:
            return
    pytest.fail("the fuzzer did not find it")
