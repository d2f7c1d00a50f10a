"""What `rules/contrary.txt` cannot show: the error that a workflow gets, and the rules for a remote step."""

# ruff: noqa: F811  (the fixtures are imported)

import pytest
from temporalio import activity
from temporalio.exceptions import ActivityError, ApplicationError

from rescind import Applied, undoable, undoable_remote
from tests.rescind.adapters.steps.app import SECOND, call, call_locally, in_saga
from tests.rescind.adapters.steps.conftest import app, isolated_declarations, steps_namespace  # noqa: F401  (fixtures)

PAID = {"id": "p1"}
PENDING = {"result": PAID, "partial": True, "why": None}
OUTAGE = {"error": "the database is down"}


@pytest.fixture
def notices(monkeypatch):
    sent = []

    async def keep(_runtime, _step, text):
        sent.append(text.key.partition("/")[0])

    monkeypatch.setattr("rescind._core.worker.coordination._step_notices._send", keep)
    return sent


def respond(status):
    return ApplicationError(f"HTTP Error {status}: the port is taken", type="ApiError")


@pytest.mark.parametrize(
    ("start", "status", "found"), [(call, 400, "c1"), (call_locally, 500, Applied(result="c1", partial=True))]
)
async def test_step_that_fails_after_its_lookup_raises_the_providers_error(
    app, notices, start, status, found
):
    containers, errors = [], []

    @activity.defn
    async def run_container() -> str:
        containers.append("c1")
        raise respond(status)

    @activity.defn
    async def remove_container(container: str) -> None:
        containers.remove(container)

    async def find_container():
        return found if containers else None

    async def body():
        try:
            await start(run_container)
        except (ActivityError, ApplicationError) as error:
            errors.append(error.cause if isinstance(error, ActivityError) else error)

    options = {"lookup_by_key": True, "idempotent": False, "max_provider_delay": 0 * SECOND}
    undoable(run_container, undo=remove_container, lookup=find_container, **options)
    async with app.serve(run_container, remove_container):
        assert await app.run(in_saga(body, fail=True)) == "Later"
    assert (errors[-1].type, containers) == ("ApiError", [])
    assert notices == (["undone-decline"] if status == 400 else [])
    assert "the port is taken" in errors[-1].message


@pytest.mark.parametrize(
    ("statuses", "answers", "options", "is_paid", "alerts"),
    [
        pytest.param([504], [PAID], {}, True, [], id="one lost response"),
        pytest.param([504], [PAID], {"rejected": ["ApiError"]}, False, [], id="a listed 504 is undone"),
        pytest.param([500], [PAID], {}, True, ["overruled-error"], id="a 500"),
        pytest.param([404], [PAID], {}, False, [], id="a denial"),
        pytest.param([504] * 3, [PAID], {"idempotent": True}, True, ["unanswered-calls"], id="three lost"),
        pytest.param([504, 409, 409], [PAID], {"idempotent": True}, True, [], id="one lost, then 409s"),
        pytest.param([504], [OUTAGE, PAID], {}, True, [], id="the lookup returns an error"),
        pytest.param([504], [PENDING], {}, False, [], id="failed_if does not judge a pending effect"),
    ],
)
async def test_remote_step_is_judged_by_its_last_error(
    app, notices, statuses, answers, options, is_paid, alerts
):
    statuses, answers, payments = list(statuses), list(answers), set()

    @activity.defn
    async def pay(order: str) -> dict:
        payments.add(order)
        raise respond(statuses.pop(0))

    @activity.defn
    async def refund(order: str) -> None:
        payments.remove(order)

    @activity.defn
    async def find(order: str) -> dict | None:
        if order not in payments:
            return None
        return answers.pop(0) if answers[1:] else answers[0]

    defaults = {"idempotent": False, "undo_idempotent": False, "max_provider_delay": 0 * SECOND}
    undoable_remote(
        pay,
        undo=refund,
        lookup=find,
        lookup_by_key=True,
        failed_if=lambda result: "id" not in result,
        **defaults | options,
    )
    async with app.serve(pay, refund, find, operations=True, cache=10):
        outcome = await app.run(in_saga(lambda: call(pay, "17", schedule_to_close_timeout=60 * SECOND)))
    assert (outcome == PAID, bool(payments), notices) == (is_paid, is_paid, alerts)
