"""Compensations and lookups see the workflow identity and headers of their step."""

import dataclasses
import threading
from concurrent.futures import ThreadPoolExecutor
from contextvars import ContextVar
from typing import Any

import pytest
from opentelemetry.sdk.trace import TracerProvider
from temporalio import activity, client, worker
from temporalio.api.common.v1 import Payload, WorkflowExecution
from temporalio.api.workflowservice.v1 import DeleteWorkflowExecutionRequest
from temporalio.common import HeaderCodecBehavior
from temporalio.contrib.opentelemetry import TracingInterceptor
from temporalio.converter import DataConverter, PayloadCodec
from temporalio.exceptions import ApplicationError
from temporalio.service import RPCError

from rescind import (
    Call,
    Outcome,
    Receipt,
    Request,
    Restoration,
    Result,
    Saga,
    Tool,
    undoable,
    undoable_remote,
)
from rescind._core.protocol._system_workflows import reconciliation_id
from rescind.ledger import Ledger
from rescind.recovery import Sweeping
from tests.rescind.adapters.steps.app import (
    SECOND,
    App,
    RunBody,
    call,
    get_outcome,
    in_saga,
    pause,
    retries,
    then_pause,
)
from tests.rescind.namespaces import new_namespace
from tests.rescind.recovery.conftest import look_once
from tests.rescind.sagas import Handle, Sagas, eventually, until
from tests.support.cases import one_quick

pytestmark = pytest.mark.ci

tenant = ContextVar("tenant", default="")


class PropagateTenant(client.Interceptor, worker.Interceptor):
    """An application's own context propagation. As a client interceptor, it precedes all worker interceptors."""

    def intercept_activity(self, inner: Any) -> Any:
        return _ReadTenant(inner)

    def workflow_interceptor_class(self, _: Any) -> Any:
        return _Inbound


class _ReadTenant(worker.ActivityInboundInterceptor):
    async def execute_activity(self, task: Any) -> Any:
        tenant.set(task.headers.get("tenant", Payload()).data.decode())
        return await super().execute_activity(task)


class _Inbound(worker.WorkflowInboundInterceptor):
    def init(self, outbound: Any) -> None:
        super().init(_WriteTenant(outbound))


class _WriteTenant(worker.WorkflowOutboundInterceptor):
    def start_activity(self, task: Any) -> Any:
        return super().start_activity(self.add_headers(task))

    def start_local_activity(self, task: Any) -> Any:
        return super().start_local_activity(self.add_headers(task))

    def add_headers(self, task: Any) -> Any:
        values = {"tenant": tenant.get() or "operator", "token": "secret"}
        headers = {name: Payload(data=value.encode()) for name, value in values.items()}
        return dataclasses.replace(task, headers={**task.headers, **headers})


class Rows:
    """Keys its rows by the context alone."""

    def __init__(self) -> None:
        self.rows, self.lookups, self.is_down = set(), set(), False
        undoable(
            self.insert,
            undo=self.delete,
            lookup=self.find,
            idempotent=False,
            lookup_by_key=False,
            creates=True,
        )

    def get_key(self) -> tuple[Any, ...]:
        info = activity.info()
        return tenant.get(), info.workflow_id, info.workflow_run_id, info.workflow_type

    @activity.defn
    async def insert(self) -> None:
        self.rows.add(self.get_key())

    @activity.defn
    def delete(self) -> None:
        if self.is_down:
            raise ApplicationError("down", non_retryable=True)
        self.rows.discard(self.get_key())

    def find(self) -> bool | None:
        self.lookups.add((*self.get_key(), activity.info().activity_id))
        return self.get_key() in self.rows or None

    def serve(self, app: App, client_options: Any = None, **options: Any) -> Any:
        interceptors = [PropagateTenant(), TracingInterceptor(TracerProvider().get_tracer(__name__))]
        client_options = {"interceptors": interceptors, **(client_options or {})}
        return app.serve(self.insert, self.delete, client_options=client_options, **options)


async def insert_for_two_tenants() -> None:
    for name in ("acme", "globex"):
        tenant.set(name)
        await call("insert", activity_id="reused")


async def commit_for_two_tenants() -> None:
    async with Saga() as saga:
        await insert_for_two_tenants()
        await saga.commit(final=True)


async def delete_history(app: App, handle: Handle) -> None:
    execution = WorkflowExecution(workflow_id=handle.id, run_id=handle.first_execution_run_id)
    request = DeleteWorkflowExecutionRequest(namespace=app.namespace, workflow_execution=execution)
    await app.client.workflow_service.delete_workflow_execution(request, retry=True)

    async def is_deleted() -> bool:
        try:
            await handle.fetch_history()
        except RPCError:
            return True
        return False

    await until(is_deleted, within=150)


async def test_workflow_undoes_each_step_for_its_own_tenant(app: App) -> None:
    table = Rows()
    async with table.serve(app):
        assert await app.run(in_saga(insert_for_two_tenants, fail=True)) == "Later"
    assert (table.rows, len(table.lookups)) == (set(), 2)


@pytest.mark.parametrize(
    ("options", "has_history", "expected"),
    one_quick(
        [
            ({}, True, (Outcome.UNDONE, 0)),
            ({}, False, (Outcome.INCOMPLETE, 2)),
            ({"stored_headers": ["tenant"], "ignored_headers": ["token"]}, False, (Outcome.UNDONE, 0)),
        ]
    ),
)
async def test_undo_after_completion(
    app: App, ledger: Ledger, options: Any, has_history: bool, expected: Any
) -> None:
    table = Rows()
    async with table.serve(app, operations=True, cache=100, **options):
        handle = await app.start(commit_for_two_tenants)
        await handle.result()
        if not has_history:
            await delete_history(app, handle)
        assert ((await app.undo(handle)).outcome, len(table.rows)) == expected
    assert len(table.lookups) == 2
    for effect in (await Sagas(app.client, ledger, app.queue).view(handle)).effects:
        assert list(effect.origin["headers"]) == options.get("stored_headers", [])


class ReversingCodec(PayloadCodec):
    """Makes a header unreadable until it is decoded."""

    async def encode(self, payloads: Any) -> list[Payload]:
        return [
            Payload(metadata={"encoding": b"reversed"}, data=item.SerializeToString()[::-1])
            for item in payloads
        ]

    async def decode(self, payloads: Any) -> list[Payload]:
        return [
            Payload.FromString(item.data[::-1]) if item.metadata.get("encoding") == b"reversed" else item
            for item in payloads
        ]


@pytest.mark.release
@pytest.mark.parametrize("stored", [[], ["tenant"]])
async def test_sweeper_and_reconciliation_keep_tenant_with_header_codec(app: App, stored: list[str]) -> None:
    table, app.namespace = Rows(), await new_namespace(app.address, "context")
    codec = {
        "data_converter": DataConverter(payload_codec=ReversingCodec()),
        "header_codec_behavior": HeaderCodecBehavior.CODEC,
    }
    async with table.serve(app, codec, operations=True, cache=100, stored_headers=stored):
        handle = await app.start_paused(in_saga(then_pause(insert_for_two_tenants)))
        await handle.terminate()
        await look_once(app.client, handle.id, Sweeping())
        await eventually(lambda: not table.rows, within=90)

        table.is_down = True
        handle = await app.start(in_saga(insert_for_two_tenants, fail=True))
        assert (await get_outcome(handle), len(table.rows)) == ("UndoIncomplete", 2)
        table.is_down = False
        reconciliation = app.client.get_workflow_handle(
            reconciliation_id(f"{handle.id}/{handle.result_run_id}")
        )
        for step in ("insert#2", "insert#1"):
            await reconciliation.execute_update("retry", {"step": step, "who": "ada"})
        await eventually(lambda: not table.rows, within=90)


@pytest.mark.release
@pytest.mark.parametrize(
    ("restart", "expected"), [(False, ("SagaUndone", set())), (True, ("UndoIncomplete", {"acme"}))]
)
async def test_quick_step_is_not_undone_for_another_tenant(app: App, restart: bool, expected: Any) -> None:
    @activity.defn
    async def add_row(_call: Call[Request]) -> Result:
        assert activity.info().is_local
        rows.add(tenant.get())
        return Result()

    @activity.defn
    async def drop_row(_receipt: Receipt[Request, Result]) -> Restoration:
        rows.discard(tenant.get())
        return Restoration.exact()

    async def body() -> None:
        async with Saga() as saga:
            for name in ("acme", "globex"):
                tenant.set(name)
                await saga.step(tool, Request())
            if restart:
                await pause()

    rows = set()
    tool = Tool(
        name="rows.add",
        description="Add a row.",
        forward=add_row,
        compensate=drop_row,
        is_reversible=True,
        quick=True,
    )
    options = {
        "tools": [tool],
        "quick_steps": True,
        "cache": 100,
        "client_options": {"interceptors": [PropagateTenant()]},
    }
    async with app.serve(**options):
        handle = await app.start(body)
        await (handle.execute_update(RunBody.wait_until_paused) if restart else get_outcome(handle))
    if restart:
        async with app.serve(**options):
            await handle.signal(RunBody.resume)
            await get_outcome(handle)
    assert (await get_outcome(handle), rows) == expected


@pytest.mark.release
async def test_remote_step_is_undone_for_its_own_tenant(app: App) -> None:
    @activity.defn
    async def add_row() -> None:
        rows.add(tenant.get())

    @activity.defn
    async def drop_row() -> None:
        rows.discard(tenant.get())

    async def body() -> None:
        for name in ("acme", "globex"):
            tenant.set(name)
            await call(add_row, schedule_to_close_timeout=60 * SECOND)

    rows = set()
    undoable_remote(add_row, undo=drop_row, idempotent=True, undo_idempotent=True, creates=True)
    async with app.serve(
        add_row, drop_row, operations=True, cache=100, client_options={"interceptors": [PropagateTenant()]}
    ):
        assert (await app.run(in_saga(body, fail=True)), rows) == ("Later", set())


@pytest.mark.filterwarnings("ignore:Worker max_concurrent_activities")
@pytest.mark.parametrize(("threads", "pool"), [({}, "mine"), ({"threads": 1}, "rescind-tool")])
async def test_every_function_runs_in_one_thread_and_inside_interceptors(
    app: App, threads: Any, pool: str
) -> None:
    seen = set()

    def note(name: str) -> Any:
        seen.add((name, tenant.get(), threading.current_thread().name))
        return name

    @activity.defn
    def write() -> None:
        note("write")

    functions = {
        "undo": lambda: note("undo"),
        "state": lambda: note("state"),
        "system": lambda _: note("system"),
    }
    undoable(write, **functions, acts_on=["notes"], idempotent=True)
    with ThreadPoolExecutor(1, "mine") as executor:
        options = {"activity_executor": executor, "interceptors": [PropagateTenant()]}
        async with app.serve(write, worker_options=options, **threads):
            await app.run(in_saga(lambda: call(write), fail=True))
    assert seen == {(name, "operator", f"{pool}_0") for name in ("write", "state", "system")}


async def test_interceptor_sees_the_lookup_that_settles_a_step(app: App) -> None:
    class Inbound(worker.ActivityInboundInterceptor):
        async def execute_activity(self, input: worker.ExecuteActivityInput) -> Any:  # noqa: A002  (Temporal's name)
            seen.append((activity.info().activity_type, *input.args))
            return await super().execute_activity(input)

    class Observer(worker.Interceptor):
        intercept_activity = Inbound

    @activity.defn
    async def pay(order: str) -> str:
        raise TimeoutError

    async def find(order: str) -> str:
        return "p1"

    seen = []
    undoable(pay, undo=lambda: None, lookup=find, lookup_by_key=True, idempotent=False)
    async with app.serve(pay, worker_options={"interceptors": [Observer()]}):
        assert await app.run(in_saga(lambda: call(pay, "17", retry_policy=retries(1)))) == "p1"
    assert seen[:2] == [("pay", "17"), ("find", "17")]
