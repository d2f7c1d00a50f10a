"""Compensations and lookups see the workflow identity and headers of their step."""

import dataclasses
from contextvars import ContextVar
from typing import Any

import pytest
from temporalio import activity, client, worker
from temporalio.api.common.v1 import Payload, WorkflowExecution
from temporalio.api.workflowservice.v1 import DeleteWorkflowExecutionRequest
from temporalio.service import RPCError

from rescind import Outcome, Saga, undoable
from rescind.ledger import Ledger
from tests.rescind.sagas import Handle, Sagas, until
from tests.rescind.steps.app import App, call, in_saga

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
        values = {"tenant": tenant.get() or "operator", "token": "secret"}
        headers = {name: Payload(data=value.encode()) for name, value in values.items()}
        return super().start_activity(dataclasses.replace(task, headers={**task.headers, **headers}))


class Rows:
    """Keys its rows by the context alone."""

    def __init__(self) -> None:
        self.rows, self.lookups = set(), set()
        undoable(self.insert, undo=self.delete, lookup=self.find)

    def get_key(self) -> tuple[Any, ...]:
        info = activity.info()
        return tenant.get(), info.workflow_id, info.workflow_run_id, info.workflow_type

    @activity.defn
    async def insert(self) -> None:
        self.rows.add(self.get_key())

    @activity.defn
    def delete(self) -> None:
        self.rows.discard(self.get_key())

    def find(self) -> bool | None:
        self.lookups.add((*self.get_key(), activity.info().activity_id))
        return self.get_key() in self.rows or None

    def serve(self, app: App, **options: Any) -> Any:
        return app.serve(
            self.insert, self.delete, client_options={"interceptors": [PropagateTenant()]}, **options
        )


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


async def test_the_workflow_undoes_each_step_for_its_own_tenant(app: App) -> None:
    table = Rows()
    async with table.serve(app):
        assert await app.run(in_saga(insert_for_two_tenants, fail=True)) == "Later"
    assert (table.rows, len(table.lookups)) == (set(), 2)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("options", "has_history", "expected"),
    [
        ({}, True, (Outcome.UNDONE, 0)),
        ({}, False, (Outcome.INCOMPLETE, 2)),
        ({"stored_headers": ["tenant"], "ignored_headers": ["token"]}, False, (Outcome.UNDONE, 0)),
    ],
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
