"""The workflows that run a program and return what they observed of each saga."""

import asyncio
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from datetime import timedelta
from functools import partial
from typing import Any

from temporalio import workflow
from temporalio.exceptions import ActivityError, ApplicationError, FailureError, is_cancelled_exception

from rescind import RollbackIncomplete, Saga, SagaRefused, StepFailed, saga_part

# The sandbox would otherwise build every model and tool again for each run and replay.
with workflow.unsafe.imports_passed_through():
    from tests.system.model.scenarios import (
        READ_ONLY_CALL,
        SERVICE_QUEUE,
        UNDECLARED_CALLS,
        Group,
        Outcome,
        OwnUndo,
        Program,
        SagaProgram,
        Step,
        Work,
        build_request,
        classify_failure,
    )
    from tests.system.model.steps import FEW_RETRIES, RETRIES, TIMEOUT, TOOLS, reserve

_APPROVED = ["model.irreversible"]
_READ_ONLY_CALLS = [READ_ONLY_CALL, "run_neighbour", "wait_for_undo", "wait_for_operator"]
_WORK_TIMEOUT = timedelta(seconds=15)


class PlannedError(Exception):
    """An exception that is not a workflow failure."""


@workflow.defn
class RunSagas:
    """Runs sagas in its run method."""

    @workflow.init
    def __init__(self, program: Program) -> None:
        self.program = program.retry if program.retry and workflow.info().attempt > 1 else program
        self.is_withdrawn = False
        self.resumed: set[str] = set()
        self.entered: dict[str, Saga] = {}
        self.rolled_back: set[str] = set()
        self._kept: set[str] = set()  # the sagas that this run's own failures can no longer undo

    @workflow.run
    async def run(self, program: Program) -> dict[str, Outcome]:
        program = self.program
        for saga in program.sagas:
            if saga.starts_run:
                saga.starts_run = False
                workflow.continue_as_new(program)
            if saga.name not in program.outcomes:
                await self.run_saga(saga)
        if program.retry:
            raise ApplicationError("planned", program.outcomes, type="PlannedRetry")
        return program.outcomes

    async def run_saga(self, saga: SagaProgram) -> None:
        try:
            outcome = await self._run_block(saga)
            if outcome == "committed":
                self._kept.add(saga.name)
                if saga.undoes_last_step:
                    await self.entered[saga.name].undo(self.entered[saga.name].report().steps[-1].step)
                await self._run_work(saga.after_block)
        except PlannedError:
            outcome = "abandoned"
            if saga.name not in self._kept:
                await _call_driver("wait_for_undo", saga.name)
        except (FailureError, asyncio.CancelledError) as error:
            if not self.program.catches_failures:
                raise
            workflow.logger.warning("%s failed: %r, caused by %r", saga.name, error, error.__cause__)
            outcome = classify_failure(error)
        self.program.outcomes[saga.name] = "committed" if saga.name in self._kept else outcome
        if saga.waits_for_operator:
            await _call_driver("wait_for_operator", saga.name)

    async def _run_block(self, program: SagaProgram) -> Outcome:
        async with Saga(
            key=program.key,
            once=program.once,
            locks=program.locks,
            approved=_APPROVED,
            parallel_undo=program.parallel_undo,
            pivot=program.pivot and (TOOLS.get(program.pivot.kind) or _get_activity(program.pivot)),
            read_only_calls=_READ_ONLY_CALLS,
        ) as saga:
            self.entered[program.name] = saga
            while program.groups and not self.is_withdrawn:
                group = program.groups.pop(0)
                await _run_group(saga, group)
                if group.kind != "child" or group.queue:
                    await self._run_work(group.work)
                if group.continues_as_new:
                    workflow.continue_as_new(self.program)
            if program.waits_for_neighbour:
                await _call_driver("run_neighbour", program.name)
            if program.ending == "rollback" or self.is_withdrawn:
                await saga.rollback("withdrawn")
                return "undone"
            if program.ending == "failure":
                raise ApplicationError("planned", non_retryable=not self.program.retry)
            if program.ending == "caught exception":
                raise PlannedError
            if program.ending == "commit":
                return await self._commit(saga, program)
        # A block that a handler has rolled back needs no commit to exit normally.
        return "abandoned" if program.name in self.rolled_back else "committed"

    async def _commit(self, saga: Saga, program: SagaProgram) -> Outcome:
        is_plain = program.pivot and not program.is_final and self.program.shape != "one saga"
        await saga.commit(final=None if is_plain else program.is_final)
        if program.is_final and program.after_commit:
            self._kept.add(program.name)
        await self._run_work(program.after_commit)
        if any(work.kind == "rollback" for work in program.after_commit):
            with suppress(*([SagaRefused] if program.is_final else [])):
                await saga.rollback("regretted")
                return "undone"
        return "committed"

    async def _run_work(self, pieces: Sequence[Work]) -> None:
        for work in pieces:
            if work.kind == "wait":
                workflow.upsert_memo({"work": work.name})  # shows the driver what the workflow waits for
                await workflow.wait_condition(lambda name=work.name: name in self.resumed)
            else:
                await _do_work(work)


@workflow.defn
class RunSagasWithHandlers(RunSagas):
    """Also has handlers. It is a separate type because their presence changes how a saga is sealed."""

    @workflow.init
    def __init__(self, program: Program) -> None:
        super().__init__(program)
        self._started: set[int] = set()

    @workflow.run
    async def run(self, program: Program) -> dict[str, Outcome]:
        if "handlers" not in program.shape:
            return await super().run(program)
        await workflow.wait_condition(
            lambda: len(program.outcomes) == len(program.sagas) and workflow.all_handlers_finished()
        )
        return program.outcomes

    @workflow.signal
    def withdraw(self) -> None:
        self.is_withdrawn = True

    @workflow.signal
    def resume(self, work: str) -> None:
        self.resumed.add(work)

    @workflow.signal
    async def roll_back(self) -> None:
        async def roll_back(saga: Saga) -> None:
            with suppress(FailureError):
                await saga.rollback("the customer withdrew")

        self.rolled_back |= self.entered.keys()
        await asyncio.gather(*map(roll_back, self.entered.values()))

    @workflow.signal
    async def start_saga(self, number: int) -> None:
        await self.execute_saga(number)

    @workflow.update
    async def execute_saga(self, number: int) -> dict[str, Outcome]:
        if number not in self._started:
            self._started.add(number)
            await self.run_saga(self.program.sagas[number])
        return self.program.outcomes


@workflow.defn
class RunChild:
    """A child saga."""

    @workflow.run
    async def run(self, group: Group) -> None:
        async with Saga(approved=_APPROVED, read_only_calls=_READ_ONLY_CALLS) as saga:
            await _run_members(saga, group.members)
            for work in group.work:
                await _do_work(work)
            await saga.commit()


@workflow.defn
class RunPart:
    """A child saga without a block, which can run on another queue."""

    @workflow.run
    async def run(self, group: Group) -> None:
        for step in group.steps:
            await _call_activity(step)


saga_part(RunPart)


@workflow.defn
class DeliverParcel:
    """A child workflow that is no part of the saga."""

    @workflow.run
    async def run(self, work: str) -> None:
        await _do_work(Work(name=work, kind="activity"))


async def _do_work(work: Work) -> None:
    match work.kind:
        case "activity" | "failing activity" | "read-only activity":
            await workflow.execute_activity(
                UNDECLARED_CALLS.get(work.kind, READ_ONLY_CALL),
                work.name,
                start_to_close_timeout=_WORK_TIMEOUT,
            )
        case "child":
            await workflow.execute_child_workflow(DeliverParcel.run, work.name)
        case "timer":
            await workflow.sleep(1, summary=work.name)
        case "error":
            raise ApplicationError("planned", type="AfterCommit", non_retryable=True)
        case "exception":
            raise PlannedError
        case _:  # these need the block or the workflow
            pass


async def _run_group(saga: Saga, group: Group) -> None:
    match group.kind:
        case "sequence":
            await _run_members(saga, group.members)
        case "concurrent":
            await asyncio.gather(*(_run_step(saga, step) for step in group.steps))
        case "task group":
            async with asyncio.TaskGroup() as tasks:
                for member in group.members:
                    tasks.create_task(_run_members(saga, [member]))
        case "child" if group.queue:
            await workflow.execute_child_workflow(RunPart.run, group, task_queue=group.queue)
        case "child":
            await saga.child(RunChild.run, group)
        case "alternative" | "rejected alternative":
            await _run_alternative(saga, group)
        case _ if group.own_undo:
            with suppress(StepFailed, ActivityError), _suppress_local_failure(group):
                async with saga.savepoint():
                    await _run_and_undo(saga, group.steps[0], group.own_undo)
        case _:
            with suppress(PlannedError, StepFailed, ActivityError), _suppress_local_failure(group):
                async with saga.savepoint():
                    await _run_members(saga, group.members)
                    failure = StepFailed("planned", step="planned", absent=True)
                    raise failure if group.kind == "savepoint" else PlannedError


@contextmanager
def _suppress_local_failure(group: Group) -> Iterator[None]:
    """The SDK raises a local activity's own error, where a regular call raises `ActivityError`."""
    try:
        yield
    except ApplicationError as error:
        is_from_call = type(error) is ApplicationError and error.type != "ErrorValue"
        if not is_from_call or not any(map(_is_local, group.steps)):
            raise


def _is_local(step: Step) -> bool:
    """The SDK rejects a local call on a worker that does not have the activity."""
    return step.is_local and workflow.info().task_queue != "split"


async def _run_alternative(saga: Saga, group: Group) -> None:
    try:
        async with saga.savepoint():
            await _run_members(saga, group.members)
            if group.kind == "rejected alternative":
                raise ApplicationError("too expensive", non_retryable=True)
    except RollbackIncomplete:
        raise
    except ApplicationError:
        await _run_members(saga, group.fallback)
    except ActivityError as error:
        if is_cancelled_exception(error) or not group.catches_activity_errors:
            raise
        await _run_members(saga, group.fallback)


async def _run_members(saga: Saga, members: Sequence[Step | Group]) -> None:
    for member in members:
        await (_run_step(saga, member) if isinstance(member, Step) else _run_group(saga, member))


async def _run_step(saga: Saga, step: Step) -> None:
    if step.has_random_argument:
        step = step.model_copy(update={"name": f"{step.name} {workflow.uuid4()}"})
    if not (tool := TOOLS.get(step.kind)):
        await _call_activity(step)
        return
    tool = tool if step.can_be_quick else tool.model_copy(update={"quick": False})
    try:
        async with asyncio.timeout(step.timeout):
            await saga.step(tool, tool.request_type(**build_request(step)))
    except TimeoutError:
        if not step.timeout:
            raise
    except StepFailed as error:
        if not (step.is_caught and error.absent):
            raise


async def _run_and_undo(saga: Saga, step: Step, own_undo: OwnUndo) -> None:
    if own_undo == "by name":
        await _run_step(saga, step)
        await saga.undo(saga.report().steps[-1].step)
        return
    handle = _start_activity(step)
    key = _check_result(await handle)
    if own_undo == "by handle":
        await saga.undo(handle)
    else:
        await _start_undoable_call(f"delete with {step.provider}", step, key)


async def _call_activity(step: Step) -> None:
    _check_result(await _start_activity(step))


def _check_result(result: str | None) -> str:
    if result is None:
        raise ApplicationError("the provider returned an error", type="ErrorValue", non_retryable=True)
    return result


def _get_activity(step: Step) -> Any:
    if step.kind == "remote":
        return "book"
    return f"create with {step.provider}" if step.provider else reserve


def _start_activity(step: Step) -> workflow.ActivityHandle[Any]:
    if step.kind == "undoable":
        return _start_undoable_call(_get_activity(step), step)
    return workflow.start_activity(
        _get_activity(step),
        step.name,
        task_queue=SERVICE_QUEUE,
        schedule_to_close_timeout=2 * TIMEOUT,
        retry_policy=RETRIES.policy(),
    )


def _start_undoable_call(activity: Any, step: Step, *arguments: str) -> workflow.ActivityHandle[Any]:
    start = (
        workflow.start_local_activity
        if _is_local(step)
        else partial(workflow.start_activity, task_queue=step.queue)
    )
    return start(
        activity,
        args=[step.repeats or step.name, *arguments],
        activity_id=step.name if step.repeats else None,
        start_to_close_timeout=TIMEOUT,
        retry_policy=(FEW_RETRIES if step.has_few_attempts else RETRIES).policy(),
    )


async def _call_driver(name: str, saga: str) -> None:
    """Wait for the test. The timeout only causes a retry, in case an overloaded server loses the task."""
    await workflow.execute_activity(
        name, saga, task_queue=SERVICE_QUEUE, start_to_close_timeout=timedelta(seconds=30)
    )
