"""The fault test loses the reply to a Redis command, and so finds a client that resends it."""

import uuid
from datetime import timedelta

import pytest
import redis
from redis.backoff import NoBackoff
from redis.retry import Retry
from temporalio import activity

from rescind import Increment, undoable
from rescind.testing import Fault
from tests.rescind.adapters.steps.conftest import isolated_declarations  # noqa: F401  (an autouse fixture)
from tests.rescind.testing.test_wrong_kind import WriteOnce
from tests.rescind.wire.servers import Counters, serve


@pytest.mark.parametrize(
    ("options", "wrong"), [({}, {"write", "undo of write"}), ({"retry": Retry(NoBackoff(), 0)}, set())]
)
async def test_counter_fails_only_with_the_clients_own_retries(check_rescind_saga, options, wrong):
    with serve(Counters()) as server, redis.Redis("127.0.0.1", server.port, protocol=2, **options) as client:

        @activity.defn
        def write(customer: str) -> None:
            client.incrby(customer, -30)

        @activity.defn
        def credit(customer: str) -> None:
            client.incrby(customer, 30)

        undoable(write, undo=credit, writes=Increment(), idempotent=False, max_provider_delay=timedelta(0))
        report = await check_rescind_saga(
            WriteOnce,
            lambda: uuid.uuid4().hex,
            lambda customer: server.totals[customer],
            activities=[write, credit],
            faults=[Fault.HTTP_ERROR, Fault.REGRETTED],
        )
    assert {point.step for point in report.wrong} == wrong, str(report)
    assert all("own retries" in point.advice for point in report.wrong)
