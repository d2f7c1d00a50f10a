"""The declaration in docs/errors.md, and its table of `rejected`, `refused` and the equivalent exceptions."""

from functools import partial

import pytest
from temporalio import activity

from rescind import Create, RecordState, Retries, get_saga_report, idempotency_key, undoable
from rescind.evidence import NothingHappened, Refused
from tests.docs.pages import find_blocks
from tests.rescind.adapters.steps.app import SECOND, App, call, get_outcome, in_saga

pytestmark = pytest.mark.ci


class CardDeclined(Exception):
    """The sample's final error."""


class RateLimited(Exception):
    """The sample's retryable error."""


@pytest.mark.parametrize("failing", ["charge", "refund"])
@pytest.mark.parametrize(
    ("error", "attempts"), [(CardDeclined, 1), (Refused, 1), (RateLimited, 3), (NothingHappened, 3)]
)
async def test_error_is_retried_as_documented(
    app: App, failing: str, error: type[Exception], attempts: int
) -> None:
    calls: list[str] = []

    def record(name: str) -> None:
        calls.append(name)
        if name == failing:
            raise error(name)

    @activity.defn
    async def charge() -> str:
        record("charge")
        return idempotency_key()

    @activity.defn
    async def refund() -> None:
        record("refund")

    async def find_payment() -> str | None:
        return idempotency_key() if failing == "refund" and "charge" in calls else None

    retries = Retries(maximum_attempts=3, initial_interval=SECOND / 20)
    names = {"charge": charge, "refund": refund, "CardDeclined": CardDeclined, "RateLimited": RateLimited}
    names |= {"Create": Create, "find_payment": find_payment}
    sample = dict(find_blocks("docs/errors.md", "file"))["declaration.py"]
    exec(sample, names | {"undoable": partial(undoable, undo_retries=retries)})

    async with app.serve(charge, refund):
        handle = await app.start(in_saga(lambda: call("charge"), fail=True))
        await get_outcome(handle)
    (step,) = (await get_saga_report(handle)).steps
    assert calls.count(failing) == attempts
    assert step.state is (RecordState.ABSENT if failing == "charge" else RecordState.STUCK)
