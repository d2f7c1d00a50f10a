"""Short ways to bring an effect into a state, for the tests of the ledger."""

import asyncio

import psycopg
from pydantic import JsonValue

from rescind._core.contract._models import Repeat
from rescind._core.ledger._requests import BeginRequest, FinishRequest, SettleRequest, UndoBeginRequest
from rescind._core.ledger._results import Blocked, Busy, EffectAddress, Go, LedgerRefusal, Replay
from rescind._core.ledger._step_row import UndoGo
from rescind._core.protocol._states import RecordState, UndoOutcome
from rescind.evidence._classification import AttemptOutcome
from rescind.ledger import Ledger
from tests.rescind.sagas import eventually

EXACT: JsonValue = {"grade": "exact", "detail": None}
NOTHING: JsonValue = {"grade": "nothing", "detail": None}


async def begin(
    ledger: Ledger,
    at: EffectAddress,
    repeat: Repeat = Repeat.LOOKED_UP,
    *,
    digest: str = "digest",
    ttl: float = 600,
) -> Go | Replay | Busy | Blocked | LedgerRefusal:
    """Begin an attempt of a tool that is called test.tool."""
    return await ledger.begin(
        at,
        BeginRequest(
            tool="test.tool",
            version=3,
            repeat=repeat,
            digest=digest,
            request={"name": "x"},
            ttl=ttl,
            owner="run-1",
        ),
    )


async def begin_admitted_attempt(
    ledger: Ledger, at: EffectAddress, repeat: Repeat = Repeat.LOOKED_UP, *, ttl: float = 600
) -> Go:
    """Begin an attempt that is let through."""
    answer = await begin(ledger, at, repeat, ttl=ttl)
    assert isinstance(answer, Go)
    return answer


def advance_in_flight_deadline(admin_dsn: str, at: EffectAddress, seconds: float) -> None:
    """Bring the deadline closer, as if this much time had passed. The journal does not record that."""
    with psycopg.connect(admin_dsn) as connection:
        connection.execute(
            "update rescind.effect set landing = landing - make_interval(secs => %s) where key = %s",
            [seconds, at.key],
        )


async def applied(ledger: Ledger, at: EffectAddress, *, changed: bool = True) -> None:
    """Make the effect stand."""
    attempt = (await begin_admitted_attempt(ledger, at)).attempt
    await ledger.finish(at, attempt, FinishRequest(AttemptOutcome.APPLIED, result={"id": 1}, changed=changed))


async def undoing(ledger: Ledger, at: EffectAddress, *, ttl: float = 600) -> UndoGo:
    """Begin a try to undo that is let through."""
    answer = await ledger.undo_begin(at, UndoBeginRequest(ttl=ttl, whole=True))
    assert isinstance(answer, UndoGo)
    return answer


async def undone(ledger: Ledger, at: EffectAddress) -> None:
    """Make the effect stand and undo it."""
    await applied(ledger, at)
    attempt = (await undoing(ledger, at)).attempt
    assert await ledger.undo_finish(at, attempt, UndoOutcome.UNDONE, EXACT) is RecordState.UNDONE


async def stuck(ledger: Ledger, at: EffectAddress) -> None:
    """Make the effect stand and its undo meet a conflict."""
    await applied(ledger, at)
    attempt = (await undoing(ledger, at)).attempt
    await ledger.undo_finish(at, attempt, UndoOutcome.CONFLICT, error="it was changed since")


async def in_doubt(ledger: Ledger, at: EffectAddress, *, ttl: float = 0) -> int:
    """Leave an attempt unproven, and settle that nobody can tell."""
    attempt = (await begin_admitted_attempt(ledger, at, ttl=ttl)).attempt
    await ledger.fence(at)
    assert await ledger.settle(at, SettleRequest(RecordState.IN_DOUBT)) is RecordState.IN_DOUBT
    return attempt


async def state_of(ledger: Ledger, at: EffectAddress) -> tuple[str, str]:
    """The states of the effect and of its saga, as they are on record."""
    view = await ledger.show(at.saga)
    assert view is not None
    return next(row.state for row in view.effects if row.key == at.key), view.state


async def wait_until_blocked(holder: psycopg.Connection, call: asyncio.Future) -> None:
    """Wait until a call is blocked by the open transaction of `holder`, or has ended."""
    blocked = "select from pg_locks where not granted and pg_backend_pid() = any (pg_blocking_pids(pid))"
    await eventually(lambda: call.done() or holder.execute(blocked).rowcount > 0)
