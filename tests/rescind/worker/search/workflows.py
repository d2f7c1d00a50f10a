"""Takes one step through the real activity wrappers and operator actions, as Temporal and the workflows would.

This module imitates `saga/_step.py`, `saga/_stack.py`, and `_reconciler.py` and `_activity_caller.py` of
`reconciliation/`. Change it with them.
"""

from collections.abc import AsyncIterator, Awaitable, Callable
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from types import SimpleNamespace
from typing import Any, NamedTuple, Self

from temporalio.common import RetryPolicy
from temporalio.contrib.pydantic import pydantic_data_converter
from temporalio.exceptions import ApplicationError
from temporalio.testing import ActivityEnvironment

from rescind import Catalogue, Risk
from rescind._core.failover import _watcher
from rescind._core.ledger._recovery import Extent
from rescind._core.ledger._requests import BeginRequest, FinishRequest
from rescind._core.ledger._restore_calls import RestoredStep
from rescind._core.ledger._results import EffectAddress, LedgerRefusal
from rescind._core.protocol._keys import seal_digest
from rescind._core.protocol._operator_input import Action
from rescind._core.protocol._payloads import (
    UNKNOWN_TOOL_UNDO_SPEC,
    FailedAttempt,
    ForwardInput,
    SettleInput,
    StepRef,
    UndoInput,
    build_undo_spec,
)
from rescind._core.protocol._step_facts import StepOrigin
from rescind._core.reconciliation._activities import _OperatorActionHandler, _to_unresolved_step
from rescind._core.reconciliation._payloads import OperatorActionInput, OperatorInput, UnresolvedStep
from rescind._core.worker.forward._forward import create_forward_activity
from rescind._core.worker.lookup._settle import create_generic_settle_activity
from rescind._core.worker.runtime._attempt import start_activity_state
from rescind._core.worker.runtime._origin import OriginHeaders
from rescind._core.worker.undo._undo import create_undo_activity
from rescind.evidence._classification import AttemptOutcome
from tests.rescind.worker.search.activities import ask_world, declare
from tests.rescind.worker.search.conversation import Conversation
from tests.rescind.worker.search.declarations import Declaration
from tests.rescind.worker.search.engine import NAMESPACE, Engine
from tests.rescind.worker.search.old_layout import send_request
from tests.rescind.worker.search.plain_saga import OPERATOR_SECONDS, WORK_SECONDS, compute_backoff
from tests.rescind.worker.search.provider import NEW_PLAN

_ORDER, _RUN, _STEP, _QUEUE = "orderabc", "run", "charge#1", "test"
_SAGA = f"{_ORDER}/{_RUN}"
_PIVOT_KEY = f"{_SAGA}/pivot"
_HOLD_SECONDS = 1800
_DAY_SECONDS = 86400
_MAX_ATTEMPTS = 90

_POLL_SECONDS = {"InFlight": 31, "EffectRemains": 31, "LookupFailed": 160}
"""To save attempts, a wait is polled as rarely as a slow worker would."""

_IS_CLOSED = """
    select state in ('undone', 'absent') and not exists (table rescind.unrepeated_undo)
    from rescind.effect where key = $1"""
"""Spares most lives the ledger's own listing, which takes as long as an attempt."""

Activity = Callable[[Any], Awaitable[Any]]


class _Failure(NamedTuple):
    """What Temporal and the workflow read from a failed attempt."""

    type: str | None
    is_final: bool
    delay: float
    details: tuple[Any, ...] = ()


class _EndlessRetries(Exception):
    """The call would be retried for ever."""


class _Client:
    """Stands in for a Temporal client whose server knows of no earlier attempt."""

    namespace = NAMESPACE

    def get_workflow_handle(self, *_: Any, **__: Any) -> Self:
        return self

    async def describe(self, **_: Any) -> Any:
        return SimpleNamespace(raw_description=SimpleNamespace(pending_activities=[]))

    async def fetch_history_events(self) -> AsyncIterator[Any]:
        """The workflow has no timer and no timeout."""
        for event in ():
            yield event


class Worker:
    """The activities of one declaration. `extra_seconds` lengthens the saga, and each wait for the operator."""

    def __init__(self, engine: Engine, declaration: Declaration) -> None:
        tool = declare(declaration)
        self.engine, self.tool, self.is_undoable = engine, tool, "tool" not in declaration.traits
        self.request = {"order": _ORDER} | ({"plan": NEW_PLAN} if declaration.provider == "setter" else {})
        self.extra_seconds = _DAY_SECONDS if "days" in declaration.traits else 0
        self.runtime = engine.runtime.with_catalogue(Catalogue([tool]))
        self.forward = create_forward_activity(tool, self.runtime)
        self.settle = create_generic_settle_activity(self.runtime)
        self.undo = create_undo_activity(tool, self.runtime)

    async def record_action(self, params: OperatorActionInput) -> Any:
        return await _OperatorActionHandler(self.runtime, params).run()

    async def run_attempt(self, function: Activity, params: StepRef, attempt: int, scheduled: float) -> Any:
        environment = ActivityEnvironment(_Client())
        environment.payload_converter = pydantic_data_converter.payload_converter
        environment.info = replace(
            environment.info,
            attempt=attempt,
            workflow_id=_ORDER,
            workflow_run_id=_RUN,
            task_queue=_QUEUE,
            activity_id=str(scheduled),
            scheduled_time=datetime.fromtimestamp(scheduled, UTC),
            started_time=datetime.fromtimestamp(self.engine.monotonic(), UTC),
            start_to_close_timeout=self.tool.start_to_close,
            schedule_to_close_timeout=timedelta(),
            heartbeat_timeout=None,
            retry_policy=RetryPolicy(),
        )

        async def intercept() -> Any:
            start_activity_state()
            origins = OriginHeaders(self.runtime.fetch_origin, stored_headers=[], ignored_headers=[])
            if isinstance(params, ForwardInput):
                origins.capture({})
            else:
                await origins.restore(params, {})
            return await function(params)

        return await environment.run(intercept)


class Workflows:
    """The saga's workflow and its reconciliation, for one life."""

    def __init__(self, worker: Worker, conversation: Conversation) -> None:
        self._worker, self._engine, self._ledger = worker, worker.engine, worker.runtime.ledger
        self._ask, self._run_once, self._log = conversation.ask, conversation.run_once, conversation.log
        self._saga_id, self._epoch = worker.runtime.ledger_saga_id(_SAGA), 0

    async def run(self) -> None:
        """Run the step, end its saga, and follow the operator until nothing is listed."""
        ask_world.set(self._ask)
        is_manual = self._ask("start") == "manual"
        try:
            payment = await (self._confirm_manual_work() if is_manual else self._run_step())
        except _EndlessRetries:
            return
        if payment:
            self._engine.now += WORK_SECONDS + self._worker.extra_seconds
        ending = self._ask("choose_ending", payment)
        if ending == "commit":
            await self._run_once(self._commit, is_manual)
            self._ask("close_workflow", "committed")
            return
        if ending == "restore":
            await self._run_once(self._restore_ledger, payment)
        self._epoch, state = await self._run_once(self._begin_rollback, is_manual)
        if state == "applied":
            await self._run_activity(self._worker.undo, self._build_input(UndoInput, late_look="wait"))
        step = await self._run_once(self._find_listed_step)
        self._ask("close_workflow", "incomplete" if step and not step.is_unrepeated else "undone")
        while step and await self._follow_operator(step):
            step = await self._run_once(self._find_listed_step)

    def _build_input(self, model: type[StepRef] = StepRef, **fields: Any) -> Any:
        return model(
            saga=_SAGA, epoch=self._epoch, step=_STEP, seq=(2,), tool=self._worker.tool.name, **fields
        )

    @property
    def _address(self) -> EffectAddress:
        return self._worker.runtime.effect_address(self._build_input())

    async def _run_activity(self, function: Activity, params: StepRef) -> Any:
        """Retry as Temporal does, and return the result or the final failure."""
        scheduled, failures = self._engine.monotonic(), 0
        for attempt in range(1, _MAX_ATTEMPTS):
            ending = await self._run_once(self._run_attempt, function, params, attempt, scheduled)
            if ending == "endless":
                raise _EndlessRetries
            if ending == "killed":
                self._log("    the worker was killed, so that ending is discarded")
                ending = _Failure(None, False, self._worker.tool.start_to_close.total_seconds() + 1)
            if not isinstance(ending, _Failure) or ending.is_final:
                return ending
            if ending.type in _POLL_SECONDS:
                self._engine.now += max(ending.delay, _POLL_SECONDS[ending.type])
                continue
            failures += 1
            self._engine.now += ending.delay or compute_backoff(failures)
            # A limit of three changes nothing before this point, so the lives share their first two attempts.
            if failures == 2 and isinstance(params, ForwardInput) and self._worker.is_undoable:
                params = params.model_copy(update={"tries": self._ask("choose_attempts")})
        raise AssertionError("the activity never ends")

    async def _run_step(self, **fields: Any) -> str | None:
        """Return the payment, or None if the step fails."""
        tries = 0 if self._worker.is_undoable else None
        params = self._build_input(
            ForwardInput, request=self._worker.request, tries=tries, resources=(), **fields
        )
        ending = await self._run_activity(self._worker.forward, params)
        if isinstance(ending, _Failure):
            failed = FailedAttempt.model_validate(ending.details[0])
            if failed.state == "absent":
                return None
            params = self._build_input(SettleInput, failed=failed.definite)
            ending = await self._run_activity(self._worker.settle, params)
        return ending.result["value"] if ending.state == "applied" and ending.result else None

    async def _confirm_manual_work(self) -> str:
        await self._run_once(self._pass_pivot)
        assert await self._run_step(waits_on_failure=True) is None
        await self._run_once(self._report_failure)
        assert await self._record_action("hold", seconds=_HOLD_SECONDS)
        payment = self._ask("work_manually")
        assert await self._record_action("confirm", payment)
        return payment

    async def _record_action(self, command: str, payment: str | None = None, **fields: Any) -> bool:
        """Return whether the operator's command, which names this one step, is accepted."""
        result = {"value": payment} if payment else None
        decision = OperatorInput(step=_STEP, who="operator", note="checked", result=result)
        params = self._build_input(OperatorActionInput, verb=Action(command), word=decision, **fields)
        return not isinstance(await self._run_activity(self._worker.record_action, params), _Failure)

    async def _follow_operator(self, step: UnresolvedStep) -> bool:
        """Alert the operator, and do what they say. Return False if they leave the step as it is."""
        problem = "unrepeated" if step.is_unrepeated else step.how.value
        self._log(f"    listed as {problem}: {step.known}")
        self._engine.now += OPERATOR_SECONDS + self._worker.extra_seconds
        is_retried = step.is_retried_automatically and not step.is_unrepeated
        command, payment = self._ask("answer_alert", problem, is_retried)
        if command == "leave":
            return False
        if command == "resolve":
            if problem in ("failed", "final"):
                await self._record_action("hold", seconds=_HOLD_SECONDS)
            self._ask("refund_manually", "operator")
        is_accepted = command == "wait" or await self._record_action(
            command, payment, is_unrepeated=step.is_unrepeated
        )
        if is_accepted and command in ("wait", "retry", "confirm"):
            await self._retry_undo(step, command)
        return True

    async def _retry_undo(self, step: UnresolvedStep, command: str) -> None:
        if step.state == "in_doubt" and command != "confirm":
            settled = await self._run_activity(self._worker.settle, self._build_input(SettleInput))
            if settled.state != "applied":
                return
        params = self._build_input(
            UndoInput,
            whole=False,
            late_look="wait",
            last_try=step.undo_try + (1 if command == "wait" else step.tries),
            look_first=step.how == "failed" and command != "confirm",
        )
        await self._run_activity(self._worker.undo, params)

    # The operations, which go through `Conversation.run_once` and so must not change this object

    async def _run_attempt(self, function: Activity, params: StepRef, attempt: int, scheduled: float) -> Any:
        try:
            result = await self._worker.run_attempt(function, params, attempt, scheduled)
        except ApplicationError as error:
            self._log(f"    {function.__name__} {attempt} raised {error}")
            delay = (error.next_retry_delay or timedelta()).total_seconds()
            return _Failure(error.type, error.non_retryable, delay, tuple(error.details))
        self._log(
            f"    {function.__name__} {attempt} returned {result.model_dump_json(exclude_defaults=True)}"
        )
        return result

    async def _pass_pivot(self) -> None:
        pivot = EffectAddress(self._saga_id, 0, _PIVOT_KEY, (1,))
        await self._ledger.declare_pivot(pivot, seal_digest([]))
        await send_request(
            self._ledger.begin,
            pivot,
            request=BeginRequest(
                tool="pivot",
                version=1,
                repeat=self._worker.tool.repeats,
                digest=_ORDER,
                request=1,
                ttl=9,
                owner=_RUN,
                origin={"run_id": _RUN},
            ),
        )
        await send_request(
            self._ledger.finish, pivot, 1, request=FinishRequest(outcome=AttemptOutcome.APPLIED, result=1)
        )

    async def _report_failure(self) -> None:
        await self._ledger.ask(
            self._address, digest=_ORDER, people=1, shown={}, seconds=86400, run=_RUN, has_failed=True
        )

    async def _commit(self, has_pivot: bool) -> None:
        keys = [self._address.key, _PIVOT_KEY] if has_pivot else [self._address.key]
        assert not isinstance(await self._ledger.seal(self._saga_id, 0, seal_digest(keys)), LedgerRefusal)
        await self._ledger.promote(self._saga_id)

    async def _restore_ledger(self, payment: str) -> None:
        """Lose the step's row, and rebuild it from what Temporal's history has."""
        self._engine.sql.execute("delete from rescind.effect where key = $1", [self._address.key])
        await self._ledger.force_repair(NAMESPACE, timedelta(), "repair")
        origin = StepOrigin(
            task_queue=_QUEUE,
            workflow_id=_ORDER,
            run_id=_RUN,
            workflow_type="Order",
            activity_id=_STEP,
            undo=UNKNOWN_TOOL_UNDO_SPEC,
            risk=Risk.HIGH,
        )
        step = RestoredStep(
            tool=self._worker.tool.name,
            origin=origin.model_dump(mode="json"),
            request=self._worker.request,
            state="applied",
            result={"value": payment},
            activity_attempts=1,
        )
        await self._ledger.restore_step(self._address, step)
        if hasattr(_watcher, "complete_effects"):
            await _watcher.complete_effects(self._ledger, NAMESPACE, self._worker.runtime.catalogue, _QUEUE)
        else:  # It was a method in 0.8.0.
            await _watcher.FailoverWatcher(self._worker.runtime)._complete_effects(_QUEUE)
        self._engine.sql.execute("delete from rescind.watermark")  # This ends the repair.

    async def _begin_rollback(self, has_pivot: bool) -> tuple[int, str]:
        """Return the saga's epoch and the step's state. A saga with a pivot commits, and gets a `rescind undo`."""
        if has_pivot:
            await self._commit(has_pivot)
            claim = await self._ledger.claim(self._saga_id, 0, "undo", Extent.WHOLE, why="withdrawn")
            return claim.epoch, "applied"
        reason = {"kind": "failed", "message": ""}
        await self._ledger.open_unwind(self._saga_id, 0, limit=9, expected=[], reason=reason)
        return 0, (await self._ledger.fetch_step(self._address)).state

    async def _find_listed_step(self) -> UnresolvedStep | None:
        if self._engine.sql.execute(_IS_CLOSED, [self._address.key]).fetchone()[0]:
            return None
        saga = await self._ledger.open_effects(self._saga_id, with_disputed=True)
        if not saga.effects:
            return None
        [effect], undo = saga.effects, build_undo_spec(self._worker.tool)
        return ActivityEnvironment().run(
            _to_unresolved_step, self._worker.runtime, self._build_input(), effect, undo, _QUEUE
        )
