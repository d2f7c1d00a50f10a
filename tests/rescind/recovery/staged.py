"""Writes sagas straight into a real ledger, and calls the recovery activities on them without a system worker.

Each saga has a real workflow in the wanted status. The system workflows that an activity starts never run, so a test
reads their input instead.
"""

import asyncio
import copy
import itertools
import uuid
from collections.abc import AsyncGenerator, AsyncIterator, Iterable
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass, field, replace
from datetime import UTC, datetime, timedelta
from typing import Any

import pytest
from temporalio import activity, workflow
from temporalio.client import Client, WorkflowFailureError
from temporalio.common import QueryRejectCondition, RetryPolicy
from temporalio.contrib.pydantic import pydantic_data_converter
from temporalio.exceptions import ActivityError, ApplicationError
from temporalio.testing import ActivityEnvironment
from temporalio.worker import Worker
from temporalio.workflow import ParentClosePolicy

from rescind import Catalogue, RecordState, Repeat
from rescind._core.alerts._models import AlertConfig
from rescind._core.contract._tool import AnyTool
from rescind._core.ledger._requests import BeginRequest, FinishRequest, SettleRequest, UndoBeginRequest
from rescind._core.ledger._results import EffectAddress
from rescind._core.protocol._activity_spec import ActivitySpec
from rescind._core.protocol._keys import provider_key, seal_digest
from rescind._core.protocol._payloads import build_undo_spec
from rescind._core.protocol._saga_activities import OPEN_SAGA_QUERY, SEAL_ACTIVITY_NAME
from rescind._core.protocol._states import UndoOutcome
from rescind._core.protocol._step_facts import StepOrigin
from rescind._core.reconciliation._activities import create_reconciliation_activities
from rescind._core.recovery._activities import create_recovery_activities
from rescind._core.recovery._keep import create_keep_activities
from rescind._core.temporal_reads._namespace import fetch_namespace_id
from rescind._core.temporal_reads._workflow_status import describe_workflow_or_none
from rescind._core.worker.internal._saga_activities import create_saga_activities
from rescind._core.worker.runtime._runtime import WorkerRuntime
from rescind.evidence._classification import AttemptOutcome
from rescind.ledger import Ledger, install
from rescind.saga import QUERY
from tests.rescind.namespaces import new_namespace
from tests.rescind.sagas import Handle, until
from tests.rescind.toy_world import MAKE_THING, TOOLS, World
from tests.support.application import LEDGER_LOGIN
from tests.support.databases import create_database

QUEUE, UNSERVED_QUEUE = "staged", "unserved"
INSTANT, LONG = timedelta(microseconds=1), timedelta(days=1)
"""A limit that has always passed, and one that never does."""

_BATCHES = itertools.count()
_UNDO_OUTCOMES = {
    "undone": UndoOutcome.UNDONE,
    "stuck": UndoOutcome.CONFLICT,
    "failed": UndoOutcome.FAILED,
    "refused": UndoOutcome.FINAL,
}


@activity.defn(name=SEAL_ACTIVITY_NAME)
async def answer(words: list[str]) -> None:
    if "calling" in words:
        activity.raise_complete_async()
    if "refused" in words or "retrying" in words:
        raise ApplicationError("the provider is away")


@workflow.defn(sandboxed=False)
class Owner:
    """Follows the words of a script, and completes unless one of them says otherwise."""

    @workflow.run
    async def run(self, script: str) -> None:
        words, info = script.split(), workflow.info()
        report = {"saga": f"{info.workflow_id}/{info.run_id}", "outcome": "completed", "beside": ["mail"]}
        workflow.set_query_handler(QUERY, lambda: report)
        workflow.set_query_handler(OPEN_SAGA_QUERY, lambda: "forgetful" not in words)
        if {"seal", "retrying", "calling"} & {*words}:
            start = workflow.execute_local_activity if "local" in words else workflow.execute_activity
            with suppress(ActivityError):
                await start(
                    answer,
                    words,
                    activity_id="k~seal" if "keyed" in words else "seal",
                    start_to_close_timeout=LONG,
                    retry_policy=RetryPolicy(LONG, maximum_attempts=2 if "retrying" in words else 1),
                )
        if "queued" in words:
            await workflow.execute_activity(
                answer, words, task_queue=UNSERVED_QUEUE, start_to_close_timeout=LONG
            )
        if "parent" in words:
            policy = ParentClosePolicy.ABANDON if "abandoning" in words else ParentClosePolicy.TERMINATE
            await workflow.execute_child_workflow(
                Owner.run, "waiting", id=f"{info.workflow_id}-child", parent_close_policy=policy
            )
        if "continued" in words:
            workflow.continue_as_new("", task_queue=UNSERVED_QUEUE)
        if "failed" in words or "buggy" in words:
            raise (ApplicationError if "failed" in words else KeyError)("a typo")
        await workflow.wait_condition(lambda: "waiting" not in words)


@dataclass
class StagedSaga:
    """A saga, its ID in the ledger and its workflow. Its n-th step is `step#n`, which makes `thing-n`."""

    name: str
    id: str
    handle: Handle

    def at(self, number: int, epoch: int = 0) -> EffectAddress:
        return EffectAddress(self.id, epoch, f"{self.name}/step#{number}", (number,))


@dataclass
class Stage:
    """One test's sagas. Their IDs begin with `prefix`, and sort after those of all earlier tests."""

    client: Client
    runtime: WorkerRuntime
    world: World
    prefix: str = field(default_factory=lambda: f"{next(_BATCHES):06}-")
    alerting: AlertConfig = field(default_factory=AlertConfig)

    @property
    def ledger(self) -> Ledger:
        return self.runtime.ledger

    def register(self, *tools: AnyTool) -> None:
        """Replace the worker's tools."""
        self.runtime = self.runtime.with_catalogue(Catalogue(tools))

    async def add(
        self,
        steps: str = "applied",
        state: str = "open",
        owner: str = "terminated",
        *,
        key: str = "",
        name: str = "",
        **options: Any,
    ) -> StagedSaga:
        """Stage a saga. `steps` has one word for each step, and `owner` is a status or a script for `Owner`."""
        handle = await self._start_owner(owner, f"{self.prefix}{name or uuid.uuid4()}")
        name = f"{handle.id}/{handle.result_run_id or uuid.uuid4()}{key and '~'}{key}"
        saga, kinds = StagedSaga(name, self.runtime.ledger_saga_id(name), handle), steps.split()
        for number, kind in enumerate(kinds, 1):
            await self.add_step(saga, saga.at(number), kind, **options)
        if state in ("sealed", "committed"):
            await self.seal(saga)
        if state == "committed":
            await self.ledger.promote(saga.id)
        if state == "unwinding":
            await self.ledger.unwind(saga.id, 0)
        return saga

    async def _start_owner(self, owner: str, workflow_id: str) -> Handle:
        if owner == "gone":
            return self.client.get_workflow_handle(workflow_id)
        handle = await self.client.start_workflow(
            Owner.run,
            "waiting" if owner == "cancelled" else owner,
            id=workflow_id,
            task_queue=UNSERVED_QUEUE if owner in ("running", "terminated", "timed out") else QUEUE,
            execution_timeout=timedelta(milliseconds=10) if owner == "timed out" else None,
        )

        async def has_settled() -> bool:
            run = (await handle.describe()).raw_description
            if owner == "continued":
                return run.workflow_execution_info.task_queue == UNSERVED_QUEUE
            if owner == "calling":
                return any(work.HasField("last_started_time") for work in run.pending_activities)
            if "parent" in owner:
                return any(child.run_id for child in run.pending_children)
            if "waiting" in owner:
                return not run.HasField("pending_workflow_task")
            return any(work.attempt > 1 for work in (run.pending_workflow_task, *run.pending_activities))

        if owner in ("terminated", "cancelled"):
            await (handle.terminate() if owner == "terminated" else handle.cancel())
        if owner in ("continued", "retrying", "calling", "buggy") or "waiting" in owner:
            await until(has_settled)
        elif owner != "running":
            with suppress(WorkflowFailureError):
                await handle.result()
        return handle

    async def add_step(
        self,
        saga: StagedSaga,
        at: EffectAddress,
        kind: str = "applied",
        *,
        tool: AnyTool = MAKE_THING,
        queue: str = QUEUE,
        quick: bool = False,
        note: str = "",
        **options: Any,
    ) -> None:
        """Record a step. `kind` is its state, `no_op`, or how it got stuck: `failed`, `refused`, `given_up`."""
        ledger, thing = self.ledger, f"thing-{at.seq[0]}"
        origin = StepOrigin(
            task_queue=queue,
            workflow_id=saga.handle.id,
            run_id="run",
            workflow_type="Owner",
            activity_id="step",
            scheduled_at=datetime.now(UTC),
            undo=build_undo_spec(tool).model_copy(update={"queue": queue, "quick": quick}),
            risk=tool.risk,
            undo_within=tool.undo_within and tool.undo_within.total_seconds(),
        )
        await ledger.begin(
            at,
            BeginRequest(
                tool=tool.name,
                version=tool.version,
                repeat=Repeat.LOOKED_UP,
                digest="digest",
                request={"world": self.world.name, "name": thing},
                owner="run",
                origin=origin.model_dump(mode="json"),
                **{"ttl": 0} | options,
            ),
        )
        self.world.things[thing] = provider_key(at.key)
        if kind in ("absent", "in_doubt"):
            await ledger.fence(at)
            await ledger.settle(at, SettleRequest(RecordState(kind)))
        elif kind != "intended":
            result = {"name": thing, "note": note}
            await ledger.finish(
                at, 1, FinishRequest(AttemptOutcome.APPLIED, result=result, changed=kind != "no_op")
            )
        if kind in _UNDO_OUTCOMES:
            await ledger.undo_begin(at, UndoBeginRequest(ttl=0, whole=False))
            restoration = {"grade": "exact", "detail": None} if kind == "undone" else None
            await ledger.undo_finish(at, 1, _UNDO_OUTCOMES[kind], restoration, None if restoration else kind)
        if kind in ("failed", "given_up"):
            await ledger.give_up(at, kind)

    async def seal(self, saga: StagedSaga) -> None:
        effects = (await self.ledger.show(saga.id)).effects
        await self.ledger.seal(saga.id, 0, seal_digest(row.key for row in effects if row.state == "applied"))

    async def read(self, saga: StagedSaga) -> str:
        """Return the saga's state, its epoch and the states of its steps, such as `open 0: applied stuck`."""
        view = await self.ledger.show(saga.id)
        return f"{view.state} {view.epoch}: {' '.join(effect.state for effect in view.effects)}"

    async def read_input(self, workflow_id: str) -> dict[str, Any] | None:
        """Return the input of a system workflow, or None if it was not started."""
        if await describe_workflow_or_none(self.client, workflow_id) is None:
            return None
        first = await anext(self.client.get_workflow_handle(workflow_id).fetch_history_events())
        payloads = first.workflow_execution_started_event_attributes.input.payloads
        return (await self.client.data_converter.decode(payloads))[0]

    async def call(self, spec: ActivitySpec[Any, Any], params: Any, **info: Any) -> Any:
        """Run an internal activity in a new workflow run, as a worker on `QUEUE` would."""
        activities: Iterable[Any] = (
            *create_recovery_activities(self.runtime, self.alerting),
            *create_reconciliation_activities(self.runtime, self.alerting),
            *create_keep_activities(self.runtime),
            *create_saga_activities(self.runtime),
        )
        [function] = (
            each for each in activities if activity._Definition.from_callable(each).name == spec.name
        )
        environment, now = ActivityEnvironment(client=self.client), datetime.now(UTC)
        defaults = {"task_queue": QUEUE, "workflow_run_id": str(uuid.uuid4()), "scheduled_time": now}
        environment.info = replace(environment.info, started_time=now, **defaults | info)
        return await asyncio.create_task(environment.run(function, params))  # with its own context variables

    async def get_rejection(self, spec: ActivitySpec[Any, Any], params: Any, **info: Any) -> str:
        """Return the type and the message of the activity's final failure."""
        with pytest.raises(ApplicationError) as failed:
            await self.call(spec, params, **info)
        assert failed.value.non_retryable
        return f"{failed.value.type}: {failed.value.message}"


def install_ledger(environment: dict[str, str]) -> tuple[str, str]:
    """Return the administrator's and the worker's DSN of an empty ledger."""
    admin_dsn, dsn = create_database(environment)
    install(admin_dsn, workers=[LEDGER_LOGIN], readers=[LEDGER_LOGIN])
    return admin_dsn, dsn


@asynccontextmanager
async def open_stage(client: Client, dsn: str, world: World) -> AsyncGenerator[Stage]:
    """Stage sagas in any namespace. Without a worker of `Owner`, their owners cannot follow a script."""
    runtime = WorkerRuntime(Catalogue(TOOLS), dsn, connections=2, threads=1)
    async with runtime.open_for_worker(await fetch_namespace_id(client)):
        yield Stage(client, runtime, world)


@pytest.fixture(scope="package")
async def shared_stage(stack_environment: dict[str, str]) -> AsyncIterator[Stage]:
    """A namespace and a ledger of staged sagas alone. The client's default for queries must not affect recovery."""
    address = stack_environment["TEMPORAL_ADDRESS"]
    client = await Client.connect(
        address,
        namespace=await new_namespace(address, "staged"),
        data_converter=pydantic_data_converter,
        default_workflow_query_reject_condition=QueryRejectCondition.NOT_OPEN,
    )
    async with (
        open_stage(client, install_ledger(stack_environment)[1], World()) as opened,
        Worker(client, task_queue=QUEUE, workflows=[Owner], activities=[answer]),
    ):
        yield opened


@pytest.fixture
def stage(shared_stage: Stage, world: World) -> Stage:
    return Stage(shared_stage.client, copy.copy(shared_stage.runtime), world)
