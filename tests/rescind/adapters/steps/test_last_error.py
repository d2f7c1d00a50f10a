"""Attempts that only wait neither hide the provider's error nor count as calls."""

from typing import Any

import pytest
from temporalio import activity
from temporalio.exceptions import ActivityError, ApplicationError

from rescind import get_saga_report, undoable
from rescind._core.contract._errors import get_cause_message
from rescind._core.reports._wait_reader import fetch_waits
from rescind.ledger import Ledger
from tests.rescind.adapters.steps.app import SECOND, App, call, get_outcome, in_saga, retries
from tests.rescind.sagas import Sagas, eventually, until

pytestmark = pytest.mark.ci

CAUSE = "the directory has no free licence"


@activity.defn
async def open_account(name: str) -> str:
    raise RuntimeError(CAUSE)


@activity.defn
async def close_account(account: str) -> None:
    pass


async def find_account() -> str | None:
    return None


def declare(delay: int, **options: Any) -> None:
    options = options or {"lookup": find_account, "lookup_by_key": True}
    undoable(open_account, undo=close_account, idempotent=False, max_provider_delay=delay * SECOND, **options)


async def test_temporal_and_the_views_show_the_error_during_a_wait(app: App, ledger: Ledger) -> None:
    async def has_waited_twice() -> bool:
        pending = (await handle.describe()).raw_description.pending_activities
        return any(each.attempt > 3 and each.last_failure.message.count(CAUSE) == 1 for each in pending)

    declare(600)
    async with app.serve(open_account, close_account):
        handle = await app.start(in_saga(lambda: call(open_account, "ada")))
        await until(has_waited_twice)
        view = await Sagas(app.client, ledger, app.queue).view(handle)
        [wait] = await fetch_waits(app.client, view.id.partition("/")[2], view.effects)
        await handle.terminate()
    assert (wait.attempts, wait.text.count(CAUSE), wait.text.count("RuntimeError")) == (1, 1, 1)


async def test_ledger_keeps_the_compensations_error_during_a_wait(app: App, ledger: Ledger) -> None:
    @activity.defn
    async def add_seat() -> str:
        seats.append("seat")
        return "seat"

    @activity.defn
    async def remove_seat(seat: str) -> None:
        raise ConnectionError(CAUSE)

    async def find_seat() -> str | None:
        return next(iter(seats), None)

    async def body() -> None:
        await call(add_seat)
        raise ApplicationError("the order has failed")

    async def has_waited() -> bool:
        view = await Sagas(app.client, ledger, app.queue).view(handle)
        effects[:] = view.effects
        return bool(effects and effects[0].unsent_undo_attempts)

    seats, effects = [], []
    undoable(
        add_seat,
        undo=remove_seat,
        lookup=find_seat,
        idempotent=False,
        max_provider_delay=600 * SECOND,
        lookup_by_key=False,
        creates=True,
    )
    async with app.serve(add_seat, remove_seat):
        handle = await app.start(in_saga(body))
        await eventually(lambda: seats)
        await until(has_waited)
        await handle.terminate()
    assert CAUSE in effects[0].error


async def test_deadline_during_a_wait_has_the_providers_error(app: App) -> None:
    async def body() -> str | None:
        try:
            await call(open_account, "ada", schedule_to_close_timeout=5 * SECOND, retry_policy=retries(5))
        except ActivityError as error:
            return get_cause_message(error)

    declare(6)
    async with app.serve(open_account, close_account):
        handle = await app.start(in_saga(body))
        assert await get_outcome(handle) == CAUSE
        assert CAUSE in (await get_saga_report(handle)).steps[0].error


async def test_step_in_doubt_keeps_the_error_and_is_searched_by_its_arguments(
    app: App, ledger: Ledger
) -> None:
    declare(0, name="directory.open", undo_idempotent=True, creates=True)
    async with app.serve(open_account, close_account):
        handle = await app.start(in_saga(lambda: call(open_account, "ada")))
        assert await get_outcome(handle) == "UndoIncomplete"
    [effect] = (await Sagas(app.client, ledger, app.queue).view(handle)).effects
    assert [text for text in (CAUSE, "name=ada", "may never have") if text not in effect.error] == []
