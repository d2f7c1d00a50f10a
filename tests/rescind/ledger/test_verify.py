"""A ledger is compared with its journal: whatever was changed behind the functions' back is found, and named."""

import socket
import subprocess
import sys
from collections.abc import Callable, Iterator

import psycopg
import pytest

from rescind._core.ledger._requests import FinishRequest
from rescind._core.ledger._results import EffectAddress
from rescind._core.ledger._verify import HashedJournalEntry, replay_journal
from rescind._core.protocol._states import RecordState, UndoOutcome
from rescind.evidence._classification import AttemptOutcome
from rescind.ledger import Ledger, install
from tests.rescind.ledger.postgres import Server
from tests.rescind.ledger.steps import EXACT, applied, begin_admitted_attempt, in_doubt, stuck, undoing

At = Callable[..., EffectAddress]


async def in_every_state(ledger: Ledger, address: At) -> str:
    """A saga with effects in several states; its id."""
    await applied(ledger, address("a"))
    await in_doubt(ledger, address("d"))
    await applied(ledger, address("c"))
    await stuck(ledger, address("b"))
    attempt = (await undoing(ledger, address("c"))).attempt
    await ledger.undo_finish(address("c"), attempt, UndoOutcome.UNDONE, EXACT)
    await ledger.report(address().saga, 0, {"steps": ["a", "b"]})
    return address().saga


def forge(admin_dsn: str, statement: str, saga: str) -> None:
    """Write to the tables as an administrator who means it."""
    with psycopg.connect(admin_dsn) as connection:
        connection.execute("set session_replication_role = replica")
        connection.execute(statement.encode(), (saga,))


async def test_untouched_ledger_verifies_without_differences(ledger: Ledger, address: At) -> None:
    """Every chain is whole and every row is as its journal says, in every state."""
    saga = await in_every_state(ledger, address)
    verified = await ledger.verify(saga)
    assert (verified.sagas, verified.effects, verified.differences) == (1, 4, [])
    view = await ledger.show(saga)
    assert view is not None
    assert verified.lines == len(view.journal)


async def test_statement_that_changed_nothing(ledger: Ledger, address: At) -> None:
    """A saga that was only locked has a row and no line, and that is no difference."""
    at = address()
    await ledger.finish(at, 1, FinishRequest(AttemptOutcome.NOTHING))
    verified = await ledger.verify(at.saga)
    assert (verified.sagas, verified.lines, verified.differences) == (1, 0, [])


@pytest.mark.parametrize(
    ("forgery", "said"),
    [
        (
            'update rescind.journal set body = body || \'{"run": "x"}\' where saga = %s and n = 1',
            "journal entry 1 is missing or was changed",
        ),
        (
            "update rescind.journal set at = at + interval '1 us' where saga = %s and n = 2",
            "journal entry 2 is missing or was changed",
        ),
        (
            "update rescind.journal set event = 'begin' where saga = %s and n = 2",
            "journal entry 2 is missing or was changed",
        ),
        (
            "delete from rescind.journal where saga = %s and n = 3",
            "journal entry 3 is missing or was changed",
        ),
        (
            "delete from rescind.journal where saga = %s and n > 3",
            "journal entry 4 is missing, or the saga row's count was changed",
        ),
        ("delete from rescind.saga where id = %s", "the saga has no row"),
        ("update rescind.saga set epoch = 7 where id = %s", "the saga: epoch is 7, but the journal has 0"),
        (
            "update rescind.effect set state = 'undone' where saga = %s and key like '%%/b'",
            "state is 'undone', but the journal has 'stuck'",
        ),
        (
            "update rescind.effect set result = '{\"id\": 2}' where saga = %s and key like '%%/a'",
            "result is {'id': 2}, but the journal has {'id': 1}",
        ),
        (
            "update rescind.effect set landing = landing + interval '1 us' where saga = %s and key like '%%/d'",
            "landing is",
        ),
        (
            "delete from rescind.effect where saga = %s and key like '%%/b'",
            "has no row, but the journal has 'stuck'",
        ),
        (
            "insert into rescind.effect (key, saga, seq, state) select id || '/z', id, '{9}', 'undone'"
            " from rescind.saga where id = %s",
            "has a row ('undone'), but no journal entry",
        ),
    ],
)
async def test_verify_reports_only_the_forged_value(
    ledger: Ledger, admin_dsn: str, address: At, forgery: str, said: str
) -> None:
    """The one place that was forged is named, and nothing else is."""
    saga = await in_every_state(ledger, address)
    forge(admin_dsn, forgery, saga)
    (difference,) = (await ledger.verify(saga)).differences
    assert difference.saga == saga
    assert said in difference.what


async def test_page_by_page(ledger: Ledger, admin_dsn: str, address: At) -> None:
    """A small page finds the same."""
    prefix = address().saga.removesuffix("/run")
    for number in range(5):
        saga = f"{prefix}-{number}/run"
        await applied(ledger, EffectAddress(saga, 0, f"{saga}/a", (1,)))
    forge(admin_dsn, "update rescind.saga set owner = 'x' where id = %s", f"{prefix}-4/run")
    verified = await ledger.verify(f"{prefix}-", page=2)
    assert verified.sagas == 5
    assert [each.saga for each in verified.differences] == [f"{prefix}-4/run"]


def test_rebuilt_from_lines() -> None:
    """Later lines win, and what no line names is blank."""
    lines = [
        HashedJournalEntry(
            1, 0, "begin", '{"key": "k", "saga": {"state": "open"}, "effect": {"state": "intended"}}', ""
        ),
        HashedJournalEntry(
            2, 0, "finish", '{"key": "k", "effect": {"state": "applied", "result": {"id": 1}}}', ""
        ),
    ]
    rebuilt = replay_journal("s", lines)
    effect = rebuilt.effects["k"]
    assert (rebuilt.saga["state"], effect["state"], effect["result"], effect["fenced"]) == (
        "open",
        RecordState.APPLIED,
        {"id": 1},
        False,
    )


@pytest.fixture
def own(server: Server) -> Iterator[tuple[str, str]]:
    """A ledger of its own: for its administrator, and for a worker."""
    dsn = server.create_database("verified")
    install(dsn, workers=["worker"])
    yield dsn, server.dsn("verified", "worker")
    server.drop_database("verified")


def run(dsn: str) -> subprocess.CompletedProcess[str]:
    """Run the command."""
    command = [sys.executable, "-m", "rescind", "ledger", "verify", "--dsn", dsn]
    return subprocess.run(command, check=False, capture_output=True, text=True)


@pytest.mark.release
async def test_verify_command_exits_0_intact_3_forged_4_unreachable(
    own: tuple[str, str], address: At
) -> None:
    """It ends with 0 and the counts, or with 3 and each difference; with 4 if the database is unreachable."""
    admin, worker = own
    async with Ledger(worker, connections=1) as ledger:
        await begin_admitted_attempt(ledger, address())
    whole = run(worker)
    counts = "1 sagas, 1 effects, 1 journal entries"
    assert whole.stdout == f"{counts}: all hash chains are intact and all rows match the journal.\n"
    assert whole.returncode == 0
    forge(admin, "update rescind.effect set attempt = 9 where saga = %s", address().saga)
    forged = run(worker)
    assert forged.returncode == 3
    assert forged.stdout.endswith("attempt is 9, but the journal has 1\n")
    assert "stop the workers" in forged.stderr
    with socket.socket() as reserved:  # Bound but not listening, so connections fail.
        reserved.bind(("127.0.0.1", 0))
        away = run(f"postgresql://127.0.0.1:{reserved.getsockname()[1]}/x")
    assert (away.returncode, "Connection refused" in away.stderr) == (4, True)
