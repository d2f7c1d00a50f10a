"""What a reader finds in the views."""

from collections.abc import Callable

import psycopg

from rescind._core.ledger._requests import FinishRequest, SettleRequest
from rescind._core.ledger._results import EffectAddress
from rescind._core.protocol._states import RecordState
from rescind.evidence._classification import AttemptOutcome
from rescind.ledger import Ledger
from tests.rescind.ledger.postgres import Server
from tests.rescind.ledger.steps import applied, begin, begin_admitted_attempt

At = Callable[..., EffectAddress]


def recovered(server: Server, at: EffectAddress) -> tuple[list[str], bool]:
    """The journal's events that say so, and whether the effect does now."""
    with psycopg.connect(server.dsn("ledger", "reader")) as connection:
        lines = connection.execute(
            "select event from rescind.history where saga = %s and recovered_by_lookup order by n", (at.saga,)
        )
        events = [str(event) for (event,) in lines]
        row = connection.execute("select recovered_by_lookup from rescind.effects where key = %s", (at.key,))
        found = row.fetchone()
    assert found is not None
    return events, found[0]


async def test_effect_reported_by_its_call_is_not_shown_as_recovered(
    ledger: Ledger, server: Server, address: At
) -> None:
    """Nothing says that it was recovered."""
    at = address()
    await applied(ledger, at)
    assert recovered(server, at) == ([], False)


async def test_recovered_when_it_was_settled(ledger: Ledger, server: Server, address: At) -> None:
    """The line of the settling says so, and the effect does until its own attempt reports."""
    at = address()
    attempt = (await begin_admitted_attempt(ledger, at)).attempt
    await ledger.fence(at)
    await ledger.settle(at, SettleRequest(RecordState.APPLIED, result={"id": 1}))
    assert recovered(server, at) == (["settle"], True)
    await ledger.finish(at, attempt, FinishRequest(AttemptOutcome.APPLIED, result={"id": 1}))
    assert recovered(server, at) == (["settle"], False)


async def test_recovered_by_the_next_attempt(ledger: Ledger, server: Server, address: At) -> None:
    """The line of the attempt that asked the lookup says so."""
    at = address()
    await ledger.finish(
        at, (await begin_admitted_attempt(ledger, at, ttl=0)).attempt, FinishRequest(AttemptOutcome.UNKNOWN)
    )
    second = await begin_admitted_attempt(ledger, at)
    assert second.ask
    await ledger.finish(
        at, second.attempt, FinishRequest(AttemptOutcome.APPLIED, result={"id": 1}, found=True)
    )
    assert recovered(server, at) == (["finish"], True)


async def test_absent_effect_is_not_shown_as_recovered(ledger: Ledger, server: Server, address: At) -> None:
    """Absent is not recovered."""
    at = address()
    await begin(ledger, at, ttl=0)
    await ledger.fence(at)
    await ledger.settle(at, SettleRequest(RecordState.ABSENT))
    assert recovered(server, at) == ([], False)
