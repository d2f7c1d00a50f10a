"""A worker's own secrets stay out of a step's errors and logs, and nothing else changes."""

import logging

import pytest
from temporalio import activity
from temporalio.exceptions import ApplicationError

from rescind import undoable
from rescind.ledger import Ledger
from tests.rescind.adapters.steps.app import App, call, get_outcome, in_saga
from tests.rescind.alerts.pager import Pager
from tests.rescind.sagas import Sagas, eventually

KEY = "PLANTED key/4471"
QUOTED = f"{KEY} is rejected at https://shop:PLANTED@billing.example/?key=PLANTED+key%2F4471"


@pytest.fixture(autouse=True)
def secret(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("BILLING_API_KEY", KEY)


async def test_secrets_reach_no_alert_log_or_stored_error(
    app: App, ledger: Ledger, caplog: pytest.LogCaptureFixture
) -> None:
    pager, refunded = Pager(), list[str]()

    @activity.defn
    async def charge(order: str) -> str:
        activity.logger.warning("calling: %s", QUOTED, exc_info=ConnectionError(QUOTED))
        return f"{order} with {KEY}"

    @activity.defn
    async def refund(payment: str) -> None:
        refunded.append(payment)
        raise ApplicationError(QUOTED, non_retryable=True)

    @activity.defn
    async def check_stock() -> None:
        raise ApplicationError(f"not a step: {QUOTED}", non_retryable=True)

    async def order() -> None:
        await call(charge, "17")
        await call(check_stock)

    undoable(charge, undo=refund, creates=True, idempotent=False, undo_idempotent=False)
    with caplog.at_level(logging.WARNING):
        async with app.serve(charge, refund, check_stock, alerts=[pager], operations=True):
            handle = await app.start(in_saga(order))
            await get_outcome(handle)
            await eventually(lambda: any(alert.effects for alert in pager.list_about(handle)))
    view = await Sagas(app.client, ledger, app.queue).view(handle)

    assert refunded == [f"17 with {KEY}"]
    [effect] = view.effects
    assert "[BILLING_API_KEY] is rejected" in effect.error
    assert "PLANTED" not in effect.error + view.report["error"]
    assert "PLANTED" not in "".join(alert.text for alert in pager.alerts)
    of_steps = [record for record in caplog.records if "check_stock'" not in record.getMessage()]
    assert "PLANTED" not in "".join(map(logging.Formatter().format, of_steps))


@pytest.mark.parametrize("is_step", [True, False])
async def test_error_keeps_its_details_and_only_a_step_is_redacted(app: App, is_step: bool) -> None:
    seen = list[BaseException]()

    @activity.defn
    async def charge(order: str) -> str:
        raise ApplicationError(f"{QUOTED} [input_value={order}, input_type=str]", 402, non_retryable=True)

    @activity.defn
    async def refund(payment: str) -> None:
        pass

    async def order() -> None:
        try:
            await call(charge, "17")
        except Exception as error:
            seen.append(error.__cause__)
            raise

    undoable(charge, undo=refund, creates=True, idempotent=False, undo_idempotent=False)
    async with app.serve(charge, refund):
        await app.run(in_saga(order) if is_step else order)
    assert list(seen[0].details) == [402]
    assert "input_value=17" in seen[0].message
    assert ("PLANTED" in seen[0].message) is not is_step
