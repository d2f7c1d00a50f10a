"""Which workers the ledger counts as running."""

import uuid

import psycopg
import pytest

from rescind._core.ledger._routes import WorkerRoute
from rescind.ledger import Ledger

PLAIN = WorkerRoute(task_queue="plain", polled_queue="plain", tools=(), has_application_tools=False)
COMPANION = WorkerRoute(task_queue="split", polled_queue="companion", tools=(), has_application_tools=True)


@pytest.mark.parametrize(
    ("age", "listed", "live"), [("-1 hour", [True], 2), ("30 seconds", [False], 0), ("1 hour", [], 0)]
)
async def test_route_outlasts_a_restart_of_its_worker_but_is_not_live(
    ledger: Ledger, admin_dsn: str, *, age: str, listed: list[bool], live: int
) -> None:
    namespace = str(uuid.uuid4())
    await ledger.exchange_routes(namespace, [PLAIN, COMPANION])
    with psycopg.connect(admin_dsn) as connection:
        connection.execute(
            "update rescind.worker_route set renewed_at = now() - %s::interval where namespace = %s",
            [age, namespace],
        )
    assert [route.is_live for route in await ledger.exchange_routes(namespace, [])] == listed
    assert len(await ledger.list_live_routes(namespace, 20)) == live
    assert await ledger.list_live_routes("another namespace", 20) == []
    await ledger.exchange_routes(namespace, [COMPANION])
    assert COMPANION.polled_queue in [
        route.polled_queue for route in await ledger.list_live_routes(namespace, 25)
    ]
