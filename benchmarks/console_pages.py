"""Compares the console's page times with 1,000 and with 100,000 sagas: `python -m benchmarks.console_pages`."""

import asyncio
import statistics
import time
from contextlib import AsyncExitStack
from typing import Annotated, NoReturn

import httpx
import psycopg
import typer
from psycopg.conninfo import make_conninfo

from benchmarks.retention import run_saga
from rescind._core.ledger._results import EffectAddress
from rescind._operator._errors import ExitCode, Stopped
from rescind.console._app import create_app
from rescind.console._backend import Backend
from rescind.console._config import ConsoleConfig
from rescind.console._rendering import build_url
from rescind.ledger import Ledger, install
from rescind_dev._temporary import TemporaryPostgres

BASELINE = 1_000
OPEN_CASES = 20
MAX_RATIO = 2.0
ROUNDS = 41
URL = "http://127.0.0.1"

# Copies are much faster than running each saga. Their hash chains are invalid, which no page checks.
COPY_SQL = """
set search_path = rescind;
set session_replication_role = replica;
create temporary table copies as
select n, 'order-' || n as name, 'ns/order-' || n || '/run' as id from generate_series(1, {count}) as n;
insert into saga (id, state, started, n)
select c.id, case when c.n % 10 = 0 then 'closed' else s.state end, s.started - ({count} - c.n) * interval '1 s', s.n
from copies as c, saga as s where s.id = 'ns/TEMPLATE/run';
insert into effect
select copy.* from copies as c, effect as e,
    jsonb_populate_record(e, jsonb_build_object('saga', c.id, 'key', replace(e.key, 'TEMPLATE', c.name))) as copy
where e.saga = 'ns/TEMPLATE/run';
insert into journal
select c.id, j.n, j.at, j.event, replace(j.body::text, 'TEMPLATE', c.name)::jsonb, j.hash
from copies as c, journal as j where j.saga = 'ns/TEMPLATE/run';
insert into resource_lock (saga, path, name, state) select id, md5(name), name, 'released' from copies;
insert into gate (key, saga, digest, run, shown, people, lasts, asked, until, state)
select id, id, '', '', '{{}}', 1, 1, now(), now(), 'used' from copies;
"""

ESCALATE_SQL = """
update saga set state = 'unwinding' where id like 'ns/stuck-%';
update effect set state = 'stuck', stage = 'unresolved' where saga like 'ns/stuck-%' and seq = '{0}';
insert into journal
select saga, 100, now(), 'give_up', jsonb_build_object('key', key, 'effect', '{"state": "stuck"}'::jsonb), ''
from effect where state = 'stuck';
select count(index_saga(s)) from saga as s;
"""


async def fill_ledger(dsn: str, count: int) -> None:
    """Create `count` finished sagas of three steps, a tenth of them closed, and a fixed number of open cases."""
    install(dsn)
    async with Ledger(dsn) as ledger:
        await run_saga(ledger, "ns/TEMPLATE/run")
        for number in range(OPEN_CASES):
            waiting = EffectAddress(f"ns/waiting-{number}/run", 0, f"waiting-{number}/run/send#1", (1,))
            shown = {"step": "send#1", "workflow": f"waiting-{number}", "tool": "mail.send"}
            await ledger.acquire(waiting, [f"mailbox/{number}"])
            await ledger.ask(
                waiting,
                run="run",
                digest="d",
                people=1,
                seconds=86400,
                shown={**shown, "request": {"to": "x"}},
            )
            await run_saga(ledger, f"ns/stuck-{number}/run")
    async with await psycopg.AsyncConnection.connect(dsn, autocommit=True) as connection:
        await connection.execute(COPY_SQL.format(count=count).encode())
        await connection.execute(ESCALATE_SQL)
        await connection.execute("vacuum analyze")


def list_pages(dsn: str, count: int) -> dict[str, tuple[str, str]]:
    """Return each page's path and a text that it must contain."""
    middle = f"ns/order-{count // 2}/run"
    with psycopg.connect(dsn) as connection:
        [(started,)] = connection.execute("select started from rescind.saga where id = %s", [middle])
    cursor = {"last_started": started.isoformat(), "last_id": middle}
    return {
        "Open cases": ("/", "stuck-0"),
        "Newest sagas": ("/sagas", f"order-{count}<"),
        "A page in the middle": (build_url("/sagas", **cursor), f"order-{count // 2 - 1}<"),
        "Unfinished": ("/sagas?scope=unfinished", "waiting-0"),
        "Rolled back": ("/sagas?scope=closed", f"order-{count - 10}<"),
        "Search that matches all": ("/sagas?q=order-", "order-10<"),
        "Its page in the middle": (build_url("/sagas", q="order-", **cursor), "Next page"),
        "Search that matches one": (f"/sagas?q=order-{count}", f"order-{count}<"),
        "Search within recent IDs": (f"/sagas?q=der-{count}", f"order-{count}<"),
        "Search that matches none": ("/sagas?q=missing", "No sagas"),
        "Search with a status": ("/sagas?q=order-&status=undone", f"order-{count - 10}<"),
        "Search among the open": ("/sagas?q=aiting&scope=unfinished", "waiting-0"),
        "Finished saga": (build_url("/saga", id=middle), "step#2"),
        "Saga by workflow ID": (f"/saga?id=order-{count // 2}", "step#2"),
        "Saga with an approval and a lock": ("/saga?id=ns/waiting-0/run", "mailbox/0"),
        "Saga with a stuck step": ("/saga?id=ns/stuck-0/run", "Submit decision"),
    }


async def refuse_connection() -> NoReturn:
    """Stand in for a Temporal server that is down. The page of a running saga asks it, but works without it."""
    raise Stopped("Temporal is not part of this benchmark.", ExitCode.UNREACHABLE)


async def time_page(client: httpx.AsyncClient, path: str, expected: str) -> float:
    """Return the milliseconds that one request takes."""
    started = time.perf_counter()
    response = await client.get(path)
    if response.status_code != 200 or expected not in response.text:
        raise SystemExit(f"{path} does not show {expected!r}:\n{response.text}")
    return (time.perf_counter() - started) * 1000


async def compare(ledgers: dict[int, str]) -> float:
    """Print the median time of each page, alternating between the ledgers, and return the largest ratio."""
    async with AsyncExitStack() as cleanup:
        consoles: list[tuple[httpx.AsyncClient, dict[str, tuple[str, str]]]] = []
        for count, dsn in ledgers.items():
            await fill_ledger(dsn, count)
            backend = Backend(refuse_connection, dsn, "default")
            cleanup.push_async_callback(backend.close)
            transport = httpx.ASGITransport(create_app(ConsoleConfig(url=URL), backend))
            client = httpx.AsyncClient(transport=transport, base_url=URL, follow_redirects=True)
            consoles.append((await cleanup.enter_async_context(client), list_pages(dsn, count)))
        typer.echo(
            f"| Page | {' | '.join(f'{count:,} sagas' for count in ledgers)} | Ratio |\n|---|---|---|---|"
        )
        ratios: list[float] = []
        for name in consoles[0][1]:
            rounds = [[await time_page(web, *pages[name]) for web, pages in consoles] for _ in range(ROUNDS)]
            small, large = map(statistics.median, zip(*rounds, strict=True))
            ratios.append(large / small)
            typer.echo(f"| {name} | {small:.1f} ms | {large:.1f} ms | {ratios[-1]:.2f} |")
    return max(ratios)


def main(count: Annotated[int, typer.Argument(ge=BASELINE + 1)] = 100_000) -> None:
    """Print a table, using a temporary PostgreSQL server. Exits with 1 if a page takes more than twice as long."""
    with TemporaryPostgres(tcp=True) as server:
        dsn = f"postgresql://postgres@127.0.0.1:{server.port}/postgres"
        with psycopg.connect(dsn, autocommit=True) as connection:
            connection.execute("create database baseline")
        ratio = asyncio.run(compare({BASELINE: make_conninfo(dsn, dbname="baseline"), count: dsn}))
    raise typer.Exit(ratio > MAX_RATIO)


if __name__ == "__main__":
    typer.run(main)
