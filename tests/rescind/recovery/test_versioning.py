"""Under Worker Versioning, every recovery path uses the step's version and priority."""

import asyncio
import uuid
from collections import defaultdict
from collections.abc import AsyncGenerator
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from datetime import timedelta
from typing import Any

import pytest
from temporalio import activity, workflow
from temporalio.api.workflowservice.v1 import SetWorkerDeploymentCurrentVersionRequest
from temporalio.client import Client
from temporalio.common import Priority, VersioningBehavior, WorkerDeploymentVersion
from temporalio.exceptions import ApplicationError
from temporalio.service import RPCError, RPCStatusCode
from temporalio.worker import Worker, WorkerDeploymentConfig

from rescind import (
    Absent,
    Applied,
    Call,
    Receipt,
    Request,
    RescindPlugin,
    Restoration,
    Result,
    Retries,
    Saga,
    Tool,
    saga_part,
    undoable,
)
from rescind._core._timings import TIMINGS
from rescind._core.ledger._routes import RouteCalls, WorkerRoute
from rescind._core.protocol._keys import (
    MAX_ID_BYTES,
    get_companion_queue,
    get_version_queue,
    split_version_queue,
)
from rescind._core.protocol._step_facts import StepOrigin
from rescind._core.protocol._system_workflows import reconciliation_id
from rescind._core.reports._waits import Wait, WaitKind, WaitState
from rescind._core.saga._saga import get_current_saga
from rescind._core.worker.runtime import _versions
from rescind._core.worker.runtime._origin import describe_activity_queue
from tests.rescind.recovery.deployment import Deployment, wait_for_outcome
from tests.rescind.sagas import Handle, eventually, until

URGENT = Priority(priority_key=1, fairness_key="acme")

CALLS = defaultdict[str, list[tuple[str, str, Priority]]](list)
"""Each order's calls: the function, the build that ran it and its priority."""


class Parcel(Request):
    """`fault` is "lost" for a lost response, or "stuck" for a compensation that fails once."""

    order: str
    fault: str = ""


class Shipped(Result):
    """An empty result."""


def _record(order: str, function: str, build: str) -> None:
    CALLS[order].append((function, build, activity.info().priority))


def _get_build() -> str:
    return str(_versions.get_worker_version()).removeprefix("shop.")


def _was_recalled(order: str) -> bool:
    return any(function == "recall" for function, *_ in CALLS[order])


def _list_builds(order: Handle, function: str) -> list[str]:
    return [build for name, build, _ in CALLS[order.id] if name == function]


def _make_tool(build: str) -> Tool[Parcel, Shipped]:
    @activity.defn
    async def ship(call: Call[Parcel]) -> Shipped:
        _record(call.request.order, "ship", build)
        if call.request.fault == "lost":
            raise ConnectionResetError
        return Shipped()

    @activity.defn
    async def recall(receipt: Receipt[Parcel, Shipped]) -> Restoration:
        parcel = receipt.call.request
        is_first = not _was_recalled(parcel.order)
        _record(parcel.order, "recall", build)
        if parcel.fault == "stuck" and is_first:
            raise ApplicationError("the depot is closed", non_retryable=True)
        return Restoration.exact()

    @activity.defn
    async def find_parcel(call: Call[Parcel]) -> Applied[Shipped] | Absent:
        _record(call.request.order, "find", build)
        return Absent() if _was_recalled(call.request.order) else Applied(result=Shipped())

    hour = timedelta(hours=1)
    return Tool(
        name="depot.ship",
        description="Ship a parcel.",
        forward=ship,
        compensate=recall,
        lookup=find_parcel,
        is_reversible=True,
        retries=Retries(tries=2, first_wait=hour, longest_wait=hour),
    )


SHIP = _make_tool("")


@activity.defn
async def print_label(order: str) -> None:
    _record(order, "print", _get_build())


@activity.defn
async def void_label(order: str) -> None:
    _record(order, "void", _get_build())


undoable(print_label, undo=void_label, idempotent=True, undo_idempotent=True, creates=True)


class _Order:
    """Runs the steps, and then waits for the signal to commit or fail."""

    def __init__(self) -> None:
        self._end = ""

    @workflow.signal
    def end(self, how: str) -> None:
        self._end = how

    async def _follow(self, steps: list[str]) -> None:
        order = workflow.info().workflow_id
        async with Saga() as saga:
            for step in steps:
                if step == "child":
                    await workflow.execute_child_workflow(PinnedChild.run, order)
                elif step == "label":
                    timeout = timedelta(minutes=1)
                    await workflow.execute_activity(
                        print_label, order, start_to_close_timeout=timeout, priority=URGENT
                    )
                else:
                    await saga.step(SHIP, Parcel(order=order, fault=step))
            await workflow.wait_condition(lambda: bool(self._end))
            if self._end == "fail after a child":
                await workflow.execute_child_workflow(UpgradingChild.run, order)
            if self._end.startswith("fail"):
                raise ApplicationError("declined", non_retryable=True)
            await saga.commit()


@workflow.defn(sandboxed=False, versioning_behavior=VersioningBehavior.PINNED)
class PinnedOrder(_Order):
    """An order that stays on its version."""

    @workflow.run
    async def run(self, steps: list[str]) -> None:
        await self._follow(steps)


@workflow.defn(sandboxed=False, versioning_behavior=VersioningBehavior.AUTO_UPGRADE)
class UpgradingOrder(_Order):
    """An order that moves to the current version."""

    @workflow.run
    async def run(self, steps: list[str]) -> None:
        await self._follow(steps)


@saga_part
@workflow.defn(sandboxed=False, versioning_behavior=VersioningBehavior.PINNED)
class PinnedChild:
    """A child saga with one step."""

    @workflow.run
    async def run(self, order: str) -> None:
        await get_current_saga().step(SHIP, Parcel(order=order))


@saga_part
@workflow.defn(sandboxed=False, versioning_behavior=VersioningBehavior.AUTO_UPGRADE)
class UpgradingChild:
    """A child saga that starts on its parent's version, and makes its step on the current one."""

    @workflow.run
    async def run(self, order: str) -> None:
        while workflow.info().get_current_deployment_version().build_id != "v2":
            await workflow.sleep(0.1)  # only a new workflow task can move to the current version
        await get_current_saga().step(SHIP, Parcel(order=order))


@asynccontextmanager
async def _deploy(
    shop: Deployment, build: str, activities: list[Any], *, has_workflows: bool = True, undo_page: int = 1
) -> AsyncGenerator[None]:
    """Run a version's worker and make it current. Without activities, it polls the companion queue."""
    plugin = RescindPlugin(
        [_make_tool(build)],
        ledger=shop.dsn,
        sweeping=None,
        alerts=[shop.pager],
        undo_page=undo_page,
        operations=build == "v2",
    )
    client = await Client.connect(shop.address, namespace=shop.client.namespace, plugins=[plugin])
    config = WorkerDeploymentConfig(WorkerDeploymentVersion("shop", build), use_worker_versioning=True)
    request = SetWorkerDeploymentCurrentVersionRequest(
        namespace=client.namespace, deployment_name="shop", build_id=build, ignore_missing_task_queues=True
    )

    async def is_current() -> bool:
        with suppress(RPCError):
            await client.workflow_service.set_worker_deployment_current_version(request)
        queue = await describe_activity_queue(client, "q" if activities else get_companion_queue("q"))
        await asyncio.sleep(0.3)  # the server limits the rate of deployment requests
        return queue.versioning_info.current_deployment_version.build_id == build

    workflows = [PinnedOrder, UpgradingOrder, PinnedChild, UpgradingChild] if has_workflows else []
    async with Worker(
        client, task_queue="q", workflows=workflows, activities=activities, deployment_config=config
    ):
        await until(is_current, within=90)
        yield


async def _start(shop: Deployment, *steps: str, flow: Any = PinnedOrder, **options: Any) -> Handle:
    order = await shop.client.start_workflow(
        flow.run, list(steps), id=f"order-{uuid.uuid4()}", task_queue="q", **options
    )
    await eventually(lambda: len(CALLS[order.id]) >= len(steps), within=90)
    await shop.wait_for_states(
        order, "open", *("intended" if step == "lost" else "applied" for step in steps)
    )
    return order


@pytest.fixture
def expired(monkeypatch: pytest.MonkeyPatch) -> set[tuple[str, str]]:
    """A route is live until the test adds its version and polled queue, however late a busy worker renews it."""
    gone, list_routes = set[tuple[str, str]](), RouteCalls.list_live_routes

    async def list_live_routes(ledger: RouteCalls, namespace_id: str, _seconds: float) -> list[WorkerRoute]:
        routes = await list_routes(ledger, namespace_id, 3600)
        routes.sort(key=lambda route: str(route.deployment_version))  # the oldest version comes first
        return [route for route in routes if (route.deployment_version, route.polled_queue) not in gone]

    monkeypatch.setattr(RouteCalls, "list_live_routes", list_live_routes)
    return gone


async def _read_details(shop: Deployment, order: Handle) -> list[str | None]:
    view = await shop.view(order)
    assert view is not None
    return [effect.restoration["detail"] for effect in view.effects]


@pytest.mark.trial
async def test_pinned_steps_are_undone_by_their_version_until_it_has_no_workers(
    stack_environment: dict[str, str],
    ledger_dsn: str,
    monkeypatch: pytest.MonkeyPatch,
    expired: set[tuple[str, str]],
) -> None:
    """The second version also changes the layout: it no longer polls `q` for activities."""
    shop = await Deployment.create(stack_environment, ledger_dsn)
    async with AsyncExitStack() as first:
        await first.enter_async_context(_deploy(shop, "v1", [print_label, void_label]))
        orders = await asyncio.gather(
            _start(shop, "", priority=URGENT),
            _start(shop, "lost"),
            _start(shop, "stuck"),
            _start(shop, "", flow=UpgradingOrder),
            _start(shop, "label", flow=UpgradingOrder),
            _start(shop, "", ""),
            _start(shop, "label"),
            _start(shop, "child", flow=UpgradingOrder),
            _start(shop, ""),
            _start(shop, "", ""),
        )
        swept, lost, stuck, upgrading, stranded, paged, labelled, parent, committed, late = orders
        async with _deploy(shop, "v2", []):
            for order in (swept, lost, stuck, upgrading, stranded):
                await order.terminate()
            for order, end in {
                paged: "fail",
                labelled: "fail",
                parent: "fail",
                committed: "ok",
                late: "ok",
            }.items():
                await order.signal("end", end)
                assert (await wait_for_outcome(order) == "completed") is (end == "ok")
            await shop.sweep()
            undone = await shop.run_command("undo", committed.id, "--yes")
            assert undone.code == 0, undone.out + undone.err
            await eventually(lambda: shop.pager.was_alerted(stuck), within=90)
            reconciliation = shop.client.get_workflow_handle(
                reconciliation_id(f"{stuck.id}/{stuck.result_run_id}")
            )
            await reconciliation.execute_update("retry", {"step": "ship#1", "who": "anna"})
            for order in (swept, lost, stuck, upgrading, stranded, labelled, parent, committed):
                await shop.wait_for_states(order, "closed", "undone")

            for order in (swept, lost, stuck, paged, parent, committed):
                assert {build for _, build, _ in CALLS[order.id]} == {"v1"}
                assert _list_builds(order, "recall")
            assert _list_builds(lost, "find")
            assert _list_builds(committed, "find")  # the preview
            assert await _read_details(shop, swept) == [None]
            assert _list_builds(upgrading, "recall") == ["v2"]
            [detail] = await _read_details(shop, upgrading)
            assert all(version in str(detail) for version in ("shop.v1", "shop.v2"))
            for order in (swept, labelled, stranded):
                assert [priority for *_, priority in CALLS[order.id]] == [URGENT, URGENT]

            await first.aclose()
            expired.add(("shop.v1", "q"))
            # Otherwise the stopped worker's last polls would count.
            monkeypatch.setattr(TIMINGS, "max_worker_poll_interval", timedelta())
            undone = await shop.run_command("undo", late.id, "--yes")
            assert undone.code == 0, undone.out + undone.err
            assert _list_builds(late, "recall") == ["v2", "v2"]
            for text in (*await _read_details(shop, late), undone.out):
                assert all(version in str(text) for version in ("shop.v1", "shop.v2"))


@pytest.mark.trial
async def test_steps_go_to_the_current_version_from_a_pinned_parent_or_a_retired_activity_worker(
    stack_environment: dict[str, str],
    ledger_dsn: str,
    monkeypatch: pytest.MonkeyPatch,
    expired: set[tuple[str, str]],
) -> None:
    """The first version's workflow worker stays. It has the parcel's tool, but not the label's."""
    shop, labels = await Deployment.create(stack_environment, ledger_dsn), [print_label, void_label]
    async with _deploy(shop, "v1", []), AsyncExitStack() as retiring:
        await retiring.enter_async_context(_deploy(shop, "v1", labels, has_workflows=False))
        parent, split = await asyncio.gather(_start(shop, ""), _start(shop, "label", "", "label"))
        async with _deploy(shop, "v2", []), _deploy(shop, "v2", labels, has_workflows=False):
            await parent.signal("end", "fail after a child")
            await shop.wait_for_states(parent, "closed", "undone", "undone")
            assert _list_builds(parent, "ship") == ["v1", "v2"]
            assert _list_builds(parent, "recall") == ["v2", "v1"]

            async def is_waiting_for_retired_worker() -> bool:
                queue = await describe_activity_queue(shop.client, get_version_queue("q", "shop.v1"))
                return queue.stats.approximate_backlog_count > 0

            # The other routes stay live, so a wait that expires under load is only repeated.
            monkeypatch.setattr(TIMINGS, "worker_wait", timedelta(seconds=3))
            await retiring.aclose()
            await split.terminate()
            sweep = asyncio.create_task(shop.sweep())
            await until(is_waiting_for_retired_worker, within=90)
            expired.add(("shop.v1", "q"))
            await sweep
            await shop.wait_for_states(split, "closed", "undone", "undone", "undone")
            assert _list_builds(split, "void") == ["v2", "v2"]
            assert _list_builds(split, "recall") == ["v1"]


@pytest.mark.trial
async def test_undo_waiting_for_a_stopped_current_version_moves_to_the_steps_own(
    stack_environment: dict[str, str],
    ledger_dsn: str,
    monkeypatch: pytest.MonkeyPatch,
    expired: set[tuple[str, str]],
) -> None:
    """The stopped worker's route expires just after the first choice."""
    chosen, choose = list[str](), _versions.UndoQueues.choose

    async def choose_and_expire(queues: _versions.UndoQueues, origin: StepOrigin, tool: str) -> str:
        chosen.append(await choose(queues, origin, tool))
        expired.add(("shop.v2", "q"))
        return chosen[-1]

    shop, labels = await Deployment.create(stack_environment, ledger_dsn), [print_label, void_label]
    async with _deploy(shop, "v1", labels):
        order = await _start(shop, "label", flow=UpgradingOrder)
        async with _deploy(shop, "v2", []):
            async with _deploy(shop, "v2", labels, has_workflows=False):
                await order.terminate()
            monkeypatch.setattr(TIMINGS, "worker_wait", timedelta(seconds=3))
            monkeypatch.setattr(_versions.UndoQueues, "choose", choose_and_expire)
            sweep = asyncio.create_task(shop.sweep())
            await shop.wait_for_states(order, "closed", "undone")
            await sweep
            assert chosen[0] == "q"
            assert _list_builds(order, "void") == ["v1"]


@pytest.mark.ci
@pytest.mark.usefixtures("expired")
@pytest.mark.parametrize("may_describe", [True, pytest.param(False, marks=pytest.mark.trial)])
async def test_pinned_parent_sends_an_upgraded_childs_step_to_the_newer_version(
    stack_environment: dict[str, str], ledger_dsn: str, monkeypatch: pytest.MonkeyPatch, *, may_describe: bool
) -> None:
    """Both steps fit on one page, so the parent does not hand them over to an unpinned workflow."""

    async def deny(*_args: object, **_options: object) -> None:
        raise RPCError("denied", RPCStatusCode.PERMISSION_DENIED, b"")

    shop = await Deployment.create(stack_environment, ledger_dsn)
    async with _deploy(shop, "v1", [], undo_page=2):
        parent = await _start(shop, "")
        async with _deploy(shop, "v2", [], undo_page=2):
            if not may_describe:
                monkeypatch.setattr(type(shop.client.workflow_service), "describe_task_queue", deny)
            await parent.signal("end", "fail after a child")
            await shop.wait_for_states(parent, "closed", "undone", "undone")
            assert _list_builds(parent, "ship") == ["v1", "v2"]
            assert _list_builds(parent, "recall") == ["v2", "v1"]


def test_wait_on_a_version_queue_names_the_version() -> None:
    queue = get_companion_queue(get_version_queue("orders", "shop.v1"))
    wait = Wait(kind=WaitKind.COMPENSATION, state=WaitState.QUEUED, workflow_id="w", task_queue=queue)
    assert split_version_queue(queue) == ("orders", "shop.v1")
    assert "shop.v1" in wait.text


def test_version_queues_of_long_names_fit_and_differ() -> None:
    queues = {get_companion_queue(get_version_queue("q" * 255, "v" * 255 + end)) for end in "12"}
    assert [len(queue) <= MAX_ID_BYTES for queue in queues] == [True, True]
