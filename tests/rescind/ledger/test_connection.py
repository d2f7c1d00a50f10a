"""The ledger's connections when the server goes away and comes back."""

import asyncio
from collections.abc import Callable, Iterator

import pytest

from rescind._core.ledger._results import EffectAddress, Go
from rescind.ledger import Ledger, LedgerUnavailable, install
from tests.rescind.ledger.postgres import Server
from tests.rescind.ledger.steps import begin, begin_admitted_attempt

pytestmark = pytest.mark.ci

At = Callable[..., EffectAddress]


@pytest.fixture(scope="module")
def own_server() -> Iterator[Server]:
    """One that may be stopped; each test leaves it started."""
    with Server() as started:
        install(started.create_database("ledger"), workers=["worker"])
        yield started


async def test_restart_between_two_statements(own_server: Server, address: At) -> None:
    """The next statements of all connections go through as if nothing had happened."""
    async with Ledger(own_server.dsn("ledger", "worker"), connections=4) as ledger:
        await asyncio.gather(*(begin_admitted_attempt(ledger, address(name)) for name in "abcd"))
        await asyncio.to_thread(own_server.stop)
        await asyncio.to_thread(own_server.start)
        answers = await asyncio.gather(*(begin(ledger, address(name)) for name in "efgh"))
        assert [type(answer) for answer in answers] == [Go] * 4


async def test_server_that_is_down(own_server: Server, address: At) -> None:
    """Begin fails saying that nothing was begun, and works again when the server is back."""
    async with Ledger(own_server.dsn("ledger", "worker"), connections=2) as ledger:
        await begin_admitted_attempt(ledger, address())
        await asyncio.to_thread(own_server.stop, "immediate")
        with pytest.raises(LedgerUnavailable, match=r"was not sent|started no effect"):
            await begin(ledger, address("b"))
        await asyncio.to_thread(own_server.start)
        assert isinstance(await begin(ledger, address("b")), Go)
