"""One PostgreSQL server and one installed ledger, which the tests share. They need no other service."""

import socket
from collections.abc import AsyncIterator, Callable, Iterator
from itertools import count

import psycopg
import pytest

from rescind._core.ledger._results import EffectAddress
from rescind.ledger import Ledger, install
from tests.rescind.ledger.postgres import Server, define_server

_numbers = count()

server = define_server("session")


@pytest.fixture(scope="session")
def admin_dsn(server: Server) -> str:
    dsn = server.create_database("ledger")
    install(dsn, workers=["worker"], readers=["reader"])
    return dsn


@pytest.fixture(scope="session")
async def ledger(server: Server, admin_dsn: str) -> AsyncIterator[Ledger]:
    assert admin_dsn
    async with Ledger(server.dsn("ledger", "worker"), connections=16) as opened:
        yield opened


@pytest.fixture(scope="module")
def orders_dsn(server: Server) -> Iterator[str]:
    """A ledger for one module's searches through the orders of calls, which disable triggers and replace functions."""
    dsn = server.create_database("orders")
    install(dsn)
    yield dsn
    server.drop_database("orders")


@pytest.fixture
def orders_connection(orders_dsn: str) -> Iterator[psycopg.Connection]:
    with psycopg.connect(orders_dsn, autocommit=True, options="-c search_path=rescind") as opened:
        yield opened


@pytest.fixture
def address() -> Callable[..., EffectAddress]:
    saga = f"namespace/saga-{next(_numbers)}/run"

    def _address(name: str = "a", *seq: int, epoch: int = 0) -> EffectAddress:
        return EffectAddress(saga, epoch, f"{saga}/{name}", seq or (ord(name[0]),))

    return _address


@pytest.fixture
def unreachable_dsn() -> Iterator[str]:
    """The address of a port that is reserved but refuses connections."""
    with socket.socket() as reserved:
        reserved.bind(("127.0.0.1", 0))
        yield f"postgresql://127.0.0.1:{reserved.getsockname()[1]}/x"
