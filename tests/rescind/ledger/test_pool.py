"""One connection and its statements: large ones, refused ones, cancelled ones."""

import asyncio
import gc
from collections.abc import Callable

import psycopg
import pytest

from rescind._core._timings import TIMINGS
from rescind._core.ledger._requests import FinishRequest
from rescind._core.ledger._results import EffectAddress, Go
from rescind.evidence._classification import AttemptOutcome
from rescind.ledger import EffectFenced, Ledger, LedgerError, LedgerUnavailable
from tests.rescind.ledger.postgres import Server
from tests.rescind.ledger.steps import begin, begin_admitted_attempt, wait_until_blocked

At = Callable[..., EffectAddress]


@pytest.fixture
def one_connection(server: Server, admin_dsn: str) -> Ledger:
    """A ledger whose statements all go over one connection."""
    assert admin_dsn
    return Ledger(server.dsn("ledger", "worker"), connections=1)


@pytest.mark.ci
async def test_result_larger_than_the_socket_takes_at_once(one_connection: Ledger, address: At) -> None:
    """It is on record, and comes back whole."""
    at = address()
    large = "ä" * 4_000_000
    async with one_connection as ledger:
        await begin_admitted_attempt(ledger, at)
        await ledger.finish(at, 1, FinishRequest(AttemptOutcome.APPLIED, result=large))
        view = await ledger.show(at.saga)
    assert view is not None
    assert view.effects[0].result == large


async def test_rejected_statement_leaves_connection_usable(one_connection: Ledger, address: At) -> None:
    """It changes nothing, and the connection takes the next one."""
    at = address()
    async with one_connection as ledger:
        with pytest.raises(EffectFenced):
            await ledger.remember(at, 1, "before")
        assert isinstance(await begin(ledger, at), Go)


async def test_text_that_the_database_does_not_take(one_connection: Ledger, address: At) -> None:
    """It is not cut at its NUL character: what is told of is another saga, which does not exist."""
    at = address()
    async with one_connection as ledger:
        assert isinstance(await begin(ledger, at), Go)
        assert await ledger.promote(f"{at.saga}\0other") is None


async def test_cancelled_statement_completes_and_next_gets_new_connection(
    one_connection: Ledger, admin_dsn: str, address: At
) -> None:
    """The server runs it to its end, and the next statement gets a connection of its own."""
    at = address()
    async with one_connection as ledger:
        await begin_admitted_attempt(ledger, at)
        with psycopg.connect(admin_dsn) as blocker:
            blocker.execute("select from rescind.saga where id = %s for update", (at.saga,))
            waiting = asyncio.ensure_future(
                ledger.finish(at, 1, FinishRequest(AttemptOutcome.APPLIED, result="made"))
            )
            await wait_until_blocked(blocker, waiting)
            waiting.cancel()
            with pytest.raises(asyncio.CancelledError):
                await waiting
        again = await ledger.finish(at, 1, FinishRequest(AttemptOutcome.APPLIED, result="made"))
        view = await ledger.show(at.saga)
    assert again.state == "applied"
    assert view is not None
    assert [line.event for line in view.journal] == ["begin", "finish"]


async def test_statement_whose_connection_is_ended_is_resent_and_runs_once(
    one_connection: Ledger, admin_dsn: str, address: At
) -> None:
    at = address()
    async with one_connection as ledger:
        await begin_admitted_attempt(ledger, at)
        with psycopg.connect(admin_dsn) as blocker:
            blocker.execute("select from rescind.saga where id = %s for update", (at.saga,))
            await wait_until_blocked(blocker, waiting := asyncio.ensure_future(begin(ledger, address("b"))))
            blocker.execute(
                "select pg_terminate_backend(pid, 60000) from pg_locks"
                " where not granted and pg_backend_pid() = any (pg_blocking_pids(pid))"
            )
        assert (await waiting).attempt == 1


@pytest.mark.parametrize(
    ("sqlstate", "ran", "sent"),
    [
        *((code, False, 1) for code in ("40001", "40P01", "55P03", "57014")),
        *((code, False, 2) for code in ("57P01", "57P03", "57P05", "25006")),
        *((code, None, 1) for code in ("08006", "40003", "53100", "57P02", "58030", "XX000")),
        ("22012", "rejected", 1),
    ],
)
async def test_error_says_whether_the_statement_ran_and_only_a_certain_no_is_resent(
    admin_dsn: str, sqlstate: str, ran: object, sent: int
) -> None:
    """A sequence counts the executions, because it is not rolled back."""
    with psycopg.connect(admin_dsn, autocommit=True) as connection:
        connection.execute(f"create sequence sent_{sqlstate}".encode())
        async with Ledger(admin_dsn, connections=1) as ledger:
            with pytest.raises(LedgerError) as caught:
                await ledger._execute_with_retry(
                    f"do $$ begin perform nextval('sent_{sqlstate}'); raise using errcode = '{sqlstate}'; end $$"
                )
        [(count,)] = connection.execute(f"select last_value from sent_{sqlstate}".encode())
    assert (getattr(caught.value, "ran", "rejected"), count) == (ran, sent)


@pytest.mark.parametrize(
    ("default", "used"), [("off", "on"), ("local", "on"), ("remote_apply", "remote_apply")]
)
def test_call_commits_durably_whatever_the_default(admin_dsn: str, default: str, used: str) -> None:
    with psycopg.connect(admin_dsn, options=f"-c synchronous_commit={default}") as connection:
        connection.execute("select rescind.prepare_call()")
        assert connection.execute("show synchronous_commit").fetchone() == (used,)


async def test_more_statements_than_connections(one_connection: Ledger, address: At) -> None:
    """They wait for one another."""
    async with one_connection as ledger:
        answers = await asyncio.gather(*(begin(ledger, address(name)) for name in "abcdefgh"))
    assert [type(answer) for answer in answers] == [Go] * 8


async def test_no_connection_within_the_time(
    one_connection: Ledger, admin_dsn: str, address: At, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The statement says that it was not sent."""
    at = address()
    async with one_connection as ledger:
        await begin_admitted_attempt(ledger, at)
        with psycopg.connect(admin_dsn) as blocker:
            blocker.execute("select from rescind.saga where id = %s for update", (at.saga,))
            waiting = asyncio.ensure_future(ledger.finish(at, 1, FinishRequest(AttemptOutcome.APPLIED)))
            await wait_until_blocked(blocker, waiting)
            monkeypatch.setattr(TIMINGS, "ledger_acquire_seconds", 0.1)
            with pytest.raises(LedgerUnavailable, match="not sent") as refused:
                await begin(ledger, address("b"))
            blocker.rollback()
            await waiting
    assert refused.value.ran is False


async def start_faulty_proxy(server: Server, reached: asyncio.Event, *, ends: bool) -> asyncio.Server:
    """Start a proxy that closes a connection, or stops forwarding it, when the client configures its session."""

    async def pass_on(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        back, out = await asyncio.open_connection("127.0.0.1", server.port)
        answers = asyncio.ensure_future(copy(back, writer))
        try:
            while sent := await reader.read(65536):
                if b"statement_timeout" in sent:
                    reached.set()
                    if not ends:
                        await reader.read()
                    break
                out.write(sent)
        finally:  # a client that closes with unread answers resets the connection
            answers.cancel()
            for each in (out, writer):
                each.transport.abort()

    return await asyncio.start_server(pass_on, "127.0.0.1")


async def copy(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    while data := await reader.read(65536):
        writer.write(data)


@pytest.mark.ci
@pytest.mark.parametrize("ends", [True, False])
async def test_connection_that_is_given_up_while_it_is_set_up(
    server: Server, admin_dsn: str, ends: bool
) -> None:
    """Nothing of it is left: an open connection that is forgotten warns, and a warning fails the test."""
    assert admin_dsn
    async with await start_faulty_proxy(server, reached := asyncio.Event(), ends=ends) as proxy:
        port = proxy.sockets[0].getsockname()[1]
        opening = asyncio.create_task(Ledger(f"postgresql://worker@127.0.0.1:{port}/ledger").__aenter__())
        await reached.wait()
        if ends:  # a second connection shows that the client has noticed the end of the first
            reached.clear()
            await reached.wait()
        opening.cancel()
        with pytest.raises(asyncio.CancelledError):
            await opening
        del opening
        gc.collect()
