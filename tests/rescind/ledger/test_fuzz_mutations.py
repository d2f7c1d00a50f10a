"""Each fuzzer notices when a rule is taken out of the ledger."""

from collections.abc import Awaitable, Callable
from functools import partial

import psycopg
import pytest

from rescind._core.ledger._install import build_install_sql, load_sql_scripts
from rescind.ledger import Ledger
from tests.rescind.ledger.fuzz.check import Findings, fuzz
from tests.rescind.ledger.fuzz.gates import fuzz_gates
from tests.rescind.ledger.fuzz.locks import fuzz_locks
from tests.rescind.ledger.postgres import Server

pytestmark = [pytest.mark.soak, pytest.mark.timeout(1200)]

Rule = tuple[str, str, str]
"""A file, the text of a rule in it, and the text that replaces the rule."""

STEP_RULES: dict[str, Rule] = {
    "a refusal after an unproven attempt is taken as absent": (
        "forward.sql",
        "    if become.unproven = '{}' and (",
        "    if final or become.unproven = '{}' and (",
    ),
    "absent is believed before the landing": (
        "settle.sql",
        "was.landing > looked_at",
        "false",
    ),
    "the lookup is believed while an attempt is in flight": (
        "repeats.sql",
        "was.repeat = 'looked_up' and was.landing > clock_timestamp()",
        "false",
    ),
    "a call is sent again with neither lookup nor key": (
        "repeats.sql",
        "elsif was.repeat = 'never' then",
        "elsif false then",
    ),
    "a lookup is not asked for": ("forward.sql", "'ask', must_look_up", "'ask', false"),
    "a stray report reopens nothing": (
        "journal.sql",
        "this.state = 'closed' and become.state in ('applied', 'stuck', 'in_doubt')",
        "false",
    ),
    "the second attempt's picture replaces the first one's": (
        "forward.sql",
        "if was.before is null or was.unproven = array[attempt_n] then",
        "if true then",
    ),
    "a seal does not look at what is unsettled": (
        "saga.sql",
        "may_be_duplicated(e) or state in ('intended', 'undoing', 'stuck', 'in_doubt')",
        "false",
    ),
    "an undo may be followed by a begin": (
        "forward.sql",
        "if old_saga.state <> 'open' then",
        "if false then",
    ),
}

LOCK_RULES: dict[str, Rule] = {
    "only equal paths exclude each other": (
        "locks.sql",
        "as wanted, overlapping_locks(wanted) as l",
        "as wanted join overlapping_locks(wanted) as l on l.path = wanted",
    ),
    "locks are released when the unwind begins": ("locks.sql", " or needs_locks(this)", ""),
    "later writes are ignored": ("undo.sql", "conflict_saga := other_saga;", "conflict_saga := null;"),
}

APPROVAL_RULES: dict[str, Rule] = {
    "an approval is used up": (
        "approvals.sql",
        "update gate set state = 'used', run = begun_run where key = effect_key;",
        "",
    ),
    "two people are two": ("approvals.sql", "lower(trim(g ->> 'who')) = lower(trim(who))", "false"),
    "a rejection stands": (
        "approvals.sql",
        "elsif was.state <> 'waiting' then",
        "elsif was.state not in ('waiting', 'rejected') then",
    ),
    "a question is for one request": (
        "approvals.sql",
        "was.digest is distinct from begun_digest",
        "was.key is null",
    ),
    "an approval is one run's": (
        "approvals.sql",
        "was.state = 'used' and was.run = begun_run",
        "was.state = 'used'",
    ),
    "it takes so many people": ("approvals.sql", "jsonb_array_length(become.given) >= was.people", "true"),
    "a question is answered in time": (
        "approvals.sql",
        "is_overdue(was) or was.state = 'expired' then",
        "false then",
    ),
    "a word is for what was seen": ("approvals.sql", "or was.digest <> seen_digest or", "or"),
    "a word is on one question": ("approvals.sql", "or word = any (was.past) then", "then"),
    "an approval lasts for so long": (
        "approvals.sql",
        "was.state <> 'granted' or is_overdue(was) then",
        "was.state <> 'granted' then",
    ),
    "people are asked": ("forward.sql", "if approval is null then", "if false then"),
}


def fuzz_steps(ledger: Ledger, *, seed: int, sagas: int) -> Awaitable[Findings]:
    return fuzz(ledger, seed=seed, sagas=sagas, deadlines_kept=seed % 2 == 0, stop_at_first=True)


CASES = [
    pytest.param(fuzzer, rule, id=name)
    for fuzzer, rules in (
        (fuzz_steps, STEP_RULES),
        (partial(fuzz_locks, locks=True), LOCK_RULES),
        (partial(fuzz_gates, stop_at_first=True), APPROVAL_RULES),
    )
    for name, rule in rules.items()
]


@pytest.mark.parametrize(("fuzzer", "rule"), CASES)
async def test_removed_rule_is_found(
    server: Server, fuzzer: Callable[..., Awaitable[Findings]], rule: Rule
) -> None:
    """It usually takes a few hundred sagas. On a busy machine fewer attempts overlap, so it can take thousands."""
    (file, old, new), scripts = rule, load_sql_scripts()
    assert scripts[file].count(old) == 1
    scripts[file] = scripts[file].replace(old, new)
    with psycopg.connect(dsn := server.create_database(f"broken_{abs(hash(rule))}")) as connection:
        connection.execute(build_install_sql(scripts).encode())
    async with Ledger(dsn, connections=16) as ledger:
        for seed in range(400):
            if (await fuzzer(ledger, seed=seed, sagas=60)).bad:
                return
    pytest.fail("the fuzzer did not find it")
