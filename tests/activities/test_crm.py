"""The CRM tool against the sandbox: the status goes back to what it was, and nobody else's is touched."""

from contextlib import suppress

import httpx
import pytest

from activities._http import Unreadable
from activities.crm import OrderStatus, SetStatus, find_status, set_status, set_status_back
from rescind import Absent, Applied, Call, Grade, Receipt, Unknown
from rescind.evidence import Conflict, NothingHappened, Refused
from tests.rescind.tools.attempts import AttemptRunner
from tests.rescind.tools.fake_providers import FakeProviders, make_call, timeouts_for

Set = Call[SetStatus]


async def set_on(sandbox: FakeProviders, status: str = "pending") -> tuple[AttemptRunner, Set]:
    name = await sandbox.new_order(status)
    return AttemptRunner(), make_call(SetStatus(order=name, status="confirmed"))


def receipt(ledger: AttemptRunner, call: Set, result: OrderStatus) -> Receipt[SetStatus, OrderStatus]:
    return Receipt(call=call, before=ledger.image, result=result)


async def test_set_and_set_back(sandbox: FakeProviders) -> None:
    """The order is exactly as before, at the second undo too; before is not a constant."""
    for status in ("pending", "on_hold"):
        ledger, call = await set_on(sandbox, status)
        before = await sandbox.order(call.request.order)
        result = await ledger.run_async(set_status, call)
        assert result == OrderStatus(order=call.request.order, status="confirmed", was=status)
        assert (await sandbox.order(call.request.order))["reference"] == call.key
        assert await ledger.run_async(find_status, call) == Applied(result=result)
        for _ in range(2):
            undone = await ledger.run_async(set_status_back, receipt(ledger, call, result))
            assert undone.grade is Grade.EXACT
            assert await sandbox.order(call.request.order) == before
        assert await ledger.run_async(find_status, call) == Absent()


async def test_retry_returns_same_result_and_keeps_before_image(sandbox: FakeProviders) -> None:
    """It sees its own work, is no no-op, and keeps the first before-image."""
    ledger, call = await set_on(sandbox)
    assert await ledger.run_async(set_status, call) == await ledger.run_async(set_status, call)
    assert len(await sandbox.calls("crm.change", key=None)) >= 1
    assert ledger.image is not None


async def test_setting_current_status_reports_no_change(sandbox: FakeProviders) -> None:
    """Nothing is changed, and the result says so."""
    ledger, call = await set_on(sandbox, "confirmed")
    assert not (await ledger.run_async(set_status, call)).changed
    assert (await sandbox.order(call.request.order))["reference"] is None


async def test_no_such_order(sandbox: FakeProviders) -> None:
    """It is refused in words."""
    with pytest.raises(Refused, match="no order 'O-none'"):
        await AttemptRunner().run_async(set_status, make_call(SetStatus(order="O-none", status="confirmed")))


async def test_undo_after_external_status_change_raises_conflict(sandbox: FakeProviders) -> None:
    """Conflict; their status stays, and the same status with another reference is theirs too."""
    for status in ("shipped", "confirmed"):
        ledger, call = await set_on(sandbox)
        result = await ledger.run_async(set_status, call)
        await sandbox.change_order(call.request.order, status, "by hand")
        with pytest.raises(Conflict, match="by hand"):
            await ledger.run_async(set_status_back, receipt(ledger, call, result))
        assert (await sandbox.order(call.request.order))["status"] == status
        assert isinstance(await ledger.run_async(find_status, call), Unknown)


@pytest.mark.parametrize(("status", "observed"), [("shipped", {"status": "shipped"}), ("pending", None)])
async def test_lookup_shows_the_preview_a_status_that_would_conflict(
    sandbox: FakeProviders, status: str, observed: dict | None
) -> None:
    ledger, call = await set_on(sandbox)
    await ledger.run_async(set_status, call)
    await sandbox.change_order(call.request.order, status, None)
    assert (await ledger.run_async(find_status, call)).observed == observed


async def test_conditional_write_after_stale_read_leaves_status_unchanged(sandbox: FakeProviders) -> None:
    """The conditional write is not taken, nothing of theirs is lost, and the next attempt looks again."""
    ledger, call = await set_on(sandbox)
    await sandbox.inject_fault("crm.get", "stale", seconds=600, calls=1)
    with pytest.raises((NothingHappened, Refused)):
        await ledger.run_async(set_status, call)
    assert (await sandbox.order(call.request.order))["status"] == "pending"


@pytest.mark.parametrize("fault", ["error_after", "drop_after", "hang_after", "garbage", "no_http"])
async def test_status_change_with_lost_response_is_found_and_undone(
    sandbox: FakeProviders, fault: str
) -> None:
    """It took effect, the lookup finds it, and an undo of it is exact."""
    ledger, call = await set_on(sandbox)
    before = await sandbox.order(call.request.order)
    await sandbox.inject_fault("crm.change", fault)
    with timeouts_for(fault), pytest.raises((httpx.HTTPError, Unreadable)):
        await ledger.run_async(set_status, call)
    found = await ledger.run_async(find_status, call)
    assert isinstance(found, Applied)
    await ledger.run_async(set_status_back, receipt(ledger, call, found.result))
    assert await sandbox.order(call.request.order) == before


async def test_undo_with_stale_read_does_not_report_false_success(sandbox: FakeProviders) -> None:
    """An answer that shows the time before the step is not taken for an undone step."""
    ledger, call = await set_on(sandbox)
    result = await ledger.run_async(set_status, call)
    await sandbox.inject_fault("crm.get", "stale", seconds=600)
    undone = None
    with suppress(Unreadable):
        undone = await ledger.run_async(set_status_back, receipt(ledger, call, result))
    state = (await sandbox.order(call.request.order))["status"]
    assert (undone is None) == (state == "confirmed")


async def test_order_that_is_not_found_is_neither_undone_nor_absent(sandbox: FakeProviders) -> None:
    """The CRM never deletes orders, so the step acted on another CRM."""
    ledger, call = await set_on(sandbox)
    result = await ledger.run_async(set_status, call)
    elsewhere = make_call(SetStatus(order="O-elsewhere", status=call.request.status))
    with pytest.raises(Conflict):
        await ledger.run_async(set_status_back, receipt(ledger, elsewhere, result))
    with pytest.raises(Unreadable):
        await ledger.run_async(find_status, elsewhere)
