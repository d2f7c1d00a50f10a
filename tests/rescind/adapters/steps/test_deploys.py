"""A later release undoes a step with the step's own arguments, or escalates."""

from dataclasses import make_dataclass
from typing import Any

import pytest
from django.utils.functional import SimpleLazyObject
from pydantic import create_model
from temporalio import activity
from temporalio.contrib.pydantic import pydantic_data_converter
from temporalio.exceptions import ActivityError
from temporalio.testing import ActivityEnvironment

from docs.samples.changes.upgrade import add_region
from rescind import Call, Receipt, Request, Restoration, Result, Saga, Tool, undoable
from rescind._core.adapters._lookup import compute_checksum
from rescind._core.adapters._undoable import UNDOABLE_ACTIVITIES
from rescind._core.worker.runtime._tool_values import (
    StoredStep,
    UnreadableStepError,
    read_receipt,
    tag_result_version,
)
from tests.rescind.adapters.steps.app import SECOND, App, RunBody, call, get_outcome, in_saga, pause, retries
from tests.rescind.alerts.pager import Pager
from tests.rescind.sagas import eventually, until


def build_tool(disks: set[str], fields: dict[str, Any], **options: Any) -> Tool[Any, Any]:
    request = create_model("CreateDisk", __base__=Request, **fields)
    result = create_model("Disk", __base__=Result, **fields)

    @activity.defn
    async def create_disk(call: Call[request]) -> result:
        disks.add(getattr(call.request, "region", "us"))
        return result()

    @activity.defn
    async def delete_disk(receipt: Receipt[request, result]) -> Restoration:
        disks.discard(getattr(receipt.call.request, "region", "us"))
        return Restoration.exact()

    return Tool(
        name="cloud.create_disk",
        description="Create a disk.",
        forward=create_disk,
        compensate=delete_disk,
        is_reversible=True,
        **options,
    )


def test_lookup_checksum_covers_its_helpers() -> None:
    def build(search: str) -> str:
        module = {"__name__": "shop", "get": SimpleLazyObject(lambda: pytest.fail("evaluated"))}
        exec(f"def search(order): return {search}\ndef find(order): return search(order)", module)
        return compute_checksum(module["find"])

    assert build("get(order)") == build("get(order)") != build("get(idempotency_key())")
    assert build("lambda: order.name") != build("lambda: order.key")


EU = {"region": (str, "eu")}


@pytest.mark.ci
@pytest.mark.parametrize(
    ("old", "new", "options", "is_undone"),
    [
        pytest.param({"note": (str, "x")}, {}, {}, True, id="field removed", marks=pytest.mark.release),
        pytest.param({"zone": (str, "us")}, EU, {}, False, id="field renamed"),
        pytest.param({}, EU, {"version": 2}, False, id="no hook", marks=pytest.mark.release),
        pytest.param({}, EU, {"version": 2, "upgrade": add_region}, True, id="hook"),
    ],
)
async def test_changed_tool_undoes_old_step_only_if_still_readable(
    app: App, old: Any, new: Any, options: Any, is_undone: bool
) -> None:
    async def body() -> None:
        async with Saga() as saga:
            await saga.step(tool, tool.request_type())
            await pause()

    disks = set()
    async with app.serve(tools=[tool := build_tool(disks, old)]):
        handle = await app.start_paused(body)
    async with app.serve(tools=[tool := build_tool(disks, new, **options)]):
        await handle.signal(RunBody.resume)
        assert (await get_outcome(handle), disks) == (
            ("SagaUndone", set()) if is_undone else ("UndoIncomplete", {"us"})
        )


@pytest.mark.ci
@pytest.mark.parametrize("is_finished", [True, False])
async def test_call_with_a_new_field_waits_for_a_new_worker_or_alerts(
    app: App, is_finished: bool, monkeypatch
) -> None:
    async def body() -> None:
        async with Saga() as saga:
            await saga.step(new, new.request_type())
            await saga.commit()

    async def is_retried() -> bool:
        return any(each.attempt > 1 for each in (await handle.describe()).raw_description.pending_activities)

    disks, pager = set(), Pager()
    new = build_tool(disks, EU)
    monkeypatch.setattr(
        "rescind._core.worker.forward._scheduled_calls._LAST_ATTEMPT", 1000 if is_finished else 2
    )
    async with app.serve(tools=[build_tool(disks, {})], operations=True, alerts=[pager]):
        handle = await app.start(body)
        await (
            until(is_retried)
            if is_finished
            else eventually(lambda: any(handle.id in each.text for each in pager.alerts))
        )
    async with app.serve(tools=[new]):
        assert (await get_outcome(handle), disks) == (
            (None, {"eu"}) if is_finished else ("SagaUndone", set())
        )


@pytest.mark.ci
async def test_incomplete_argument_of_unchanged_code_fails_at_once(app: App) -> None:
    @activity.defn
    async def register(form: make_dataclass("Form", [("name", str)])) -> None: ...

    @activity.defn
    async def unregister() -> None: ...

    async def body() -> str:
        with pytest.raises(ActivityError) as failed:
            await call(register, {}, retry_policy=retries(0))
        return failed.value.cause.type

    undoable(register, undo=unregister, idempotent=True, undo_idempotent=True, creates=True)
    async with app.serve(register, unregister):
        handle = await app.start(in_saga(body))
        assert await get_outcome(handle) == "ContractBroken"
    assert (
        max(
            each.activity_task_started_event_attributes.attempt
            for each in (await handle.fetch_history()).events
        )
        == 1
    )


@pytest.mark.ci
@pytest.mark.parametrize("is_retrying", [False, pytest.param(True, marks=pytest.mark.release)])
async def test_changed_activity_signature_undoes_with_original_arguments(app: App, is_retrying: bool) -> None:
    disks = set()

    @activity.defn(name="create")
    async def old(name: str, region: str = "us") -> None:
        disks.add((name, region))
        if is_retrying:
            raise ConnectionError

    @activity.defn(name="create")
    async def new(disk: str, region: str = "eu") -> None:
        disks.add((disk, region))

    async def delete(name: str, region: str) -> None:
        disks.discard((name, region))

    async def body() -> None:
        await call("create", "data", retry_policy=retries(0, maximum_interval=SECOND))
        await pause()

    undoable(old, undo=delete, idempotent=True, undo_idempotent=True, creates=True)
    async with app.serve(old):
        handle = await app.start(in_saga(body, fail=True))
        await (
            eventually(lambda: bool(disks), within=60)
            if is_retrying
            else handle.execute_update(RunBody.wait_until_paused)
        )
    UNDOABLE_ACTIVITIES.clear()
    undoable(
        new,
        undo=delete,
        undo_args=lambda args, _: [args.disk, args.region],
        idempotent=True,
        undo_idempotent=True,
        creates=True,
    )
    async with app.serve(new):
        await handle.signal(RunBody.resume)
        assert (await get_outcome(handle), disks) == ("Later", set())


def test_fields_are_removed_inside_lists_and_unions() -> None:
    card = create_model("Card", __base__=Request, number=(str, ...))
    account = create_model("Account", __base__=Request, iban=(str, ...))
    tool = build_tool(set(), {"payers": (list[card | account], [])})
    request = {"payers": [{"iban": "DE1", "note": "x"}, {"number": "4"}], "gone": 1}
    receipt = read_receipt(tool, StoredStep(key="k", version=1, request=request, result={}))
    assert receipt.call.request.payers == [account(iban="DE1"), card(number="4")]


@pytest.mark.parametrize("version", [1, 3])
def test_failing_upgrade_hook_or_newer_version_makes_step_unreadable(version: int) -> None:
    tool = build_tool(set(), {}, version=2, upgrade=lambda _, stored: stored["missing"])
    with pytest.raises(UnreadableStepError):
        read_receipt(tool, StoredStep(key="k", version=version, request={}, result={}))


def test_result_recovered_by_new_release_is_not_upgraded() -> None:
    def to_cents(_version: int, stored: dict[str, Any]) -> dict[str, Any]:
        return {name: value and {"price": 100 * value["price"]} for name, value in stored.items()}

    tool = build_tool(set(), {"price": (int, 0)}, version=2, upgrade=to_cents)
    result = tag_result_version(tool, {"price": 200}, 1)
    receipt = read_receipt(tool, StoredStep(key="k", version=1, request={"price": 2}, result=result))
    assert (receipt.call.request.price, receipt.result.price) == (200, 200)


@pytest.mark.parametrize(
    "disk_type",
    [
        make_dataclass("Disk", [("region", str, "eu")]),
        create_model("Disk", **EU),
        create_model("Disk", __base__=Request, **EU),
    ],
)
@pytest.mark.parametrize("side", ["request", "result"])
def test_stored_activity_type_tolerates_removed_but_not_renamed_field(disk_type: Any, side: str) -> None:
    @activity.defn
    async def create(disk: disk_type) -> disk_type:
        return disk

    def read(changed: dict[str, str]) -> None:
        values = {"request": {"region": "us"}, "result": {"region": "us"}, side: changed}
        stored = StoredStep(
            key="k", version=1, request={"disk": values["request"]}, result={"value": values["result"]}
        )
        environment.run(read_receipt, tool, stored)

    environment = ActivityEnvironment()
    environment.payload_converter = pydantic_data_converter.payload_converter
    tool = undoable(
        create,
        undo=lambda _: None,
        undo_args=lambda _, disk: [disk],
        idempotent=True,
        undo_idempotent=True,
        creates=True,
    )
    read({"region": "us", "note": "removed"})
    with pytest.raises(UnreadableStepError):
        read({"zone": "us"})
