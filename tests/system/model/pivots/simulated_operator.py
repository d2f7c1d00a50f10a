"""An operator who finishes a saga that goes forward. They act only on what an alert has told them."""

import asyncio
import uuid
from contextlib import suppress
from typing import Any

from temporalio.client import (
    Client,
    WorkflowFailureError,
    WorkflowUpdateFailedError,
    WorkflowUpdateRPCTimeoutOrCancelledError,
)
from temporalio.service import RPCError, RPCStatusCode

from rescind import RecordState, SagaState
from rescind._core.ledger._results import OpenGate
from rescind._core.ledger._views import EffectView, SagaView
from rescind._core.protocol._keys import prefix_with_saga_key
from rescind._core.protocol._system_workflows import choose_operations_queue
from rescind._core.recovery._keep import KEEP_SAGA_WORKFLOW, KeepSagaInput
from rescind._core.resume._reset_point import ResetPlan
from rescind._operator._connection import Server
from rescind._operator._errors import Stopped
from rescind._operator._resume import ResumeAction
from rescind.reconciliation import reconciliation_id
from rescind.recovery import UndoSagaInput, start_undo
from tests.system.model.driver import Servers
from tests.system.model.pivots.oracle import End, list_open_alerts
from tests.system.model.provider import Effect, Provider, ProviderCall, is_about_unfinished_saga
from tests.system.model.reference_model import FINAL_STATES, has_unresolved_step
from tests.system.model.scenarios import NEVER_CONFIRMED, SagaProgram, Step, find_step_names
from tests.system.model.simulated_operator import Operator

_FREE_DECISIONS = 6
"""After this many, the operator takes the first choice, which brings the saga closer to its end."""


class PivotOperator(Operator):
    """Attends to one saga. In a rollback, they decide like any operator.

    Attributes:
        unreported: What needs a decision, although no open alert says so.
        has_rejected: Whether they have given up a failed step since their last reset.
        has_kept: Whether they have ended the saga with `keep`.
        can_reset: Whether a reset is among their choices.
    """

    def __init__(self, client: Client, provider: Provider, program: SagaProgram) -> None:
        super().__init__(client, provider)
        self.unreported: list[str] = []
        self.has_rejected = self.has_kept = False
        self.can_reset = True
        self._program = program

    def read_end(self, view: SagaView | None) -> End | None:
        """Return how the saga has ended, if it has. One that the ledger does not have counts as undone."""
        if view and (view.state not in FINAL_STATES or has_unresolved_step(view)):
            return None
        if view and view.state is SagaState.COMMITTED:
            return "committed"
        return "kept" if self.has_kept else "undone"

    async def decide_forward(self, view: SagaView, *, is_closed: bool) -> bool:
        """Make at most one decision. Return True if that is to reset the workflow.

        `is_closed` means that the saga's block no longer runs.
        """
        saga, alerts = view.id.partition("/")[2], list_open_alerts(self._provider, self._program)
        alerted = {line.step for alert in alerts for line in alert.effects}
        rows = {row.key.removeprefix(f"{saga}/"): row for row in view.effects}
        in_doubt = [step for step, row in rows.items() if row.state is RecordState.IN_DOUBT]
        self.unreported = [step for step in in_doubt if step not in alerted]
        if view.has_stopped and is_closed and not any(map(is_about_unfinished_saga, alerts)):
            self.unreported.append("the unfinished saga")
        if view.status == "needs_a_person" and not alerts:
            self.unreported.append("the waiting saga")
        self._provider.apply_late_calls()
        if self.unreported or not alerts or self._provider.has_late_calls:
            return False
        if in_doubt:
            if (
                is_closed
                and self.can_reset
                and self._choose_from("settle", "settle", "settle", "reset") == "reset"
            ):
                return self._note("reset")
            await self._settle(saga, in_doubt[0], rows[in_doubt[0]])
            return False
        failed = [step for step in await self._list_failed_steps(saga) if step in alerted and step in rows]
        assert self._program.pivot
        if view.pivot in failed and self._program.pivot.kind == "undoable":
            await self._decide_pending_pivot(saga, str(view.pivot), self._program.pivot)
            return False
        if view.has_stopped and is_closed:
            return await self._finish(saga, {step: rows[step] for step in failed})
        if failed and not is_closed:
            await self._decide_failed_step(saga, failed[0], rows[failed[0]])
        return False

    def _choose_from(self, *actions: str) -> str:
        decisions, number = self._provider.scenario.decisions, self.accepted.total()
        return actions[decisions[number % len(decisions)] % len(actions) if number < _FREE_DECISIONS else 0]

    def _note(self, action: str, step: str = "the saga") -> bool:
        self._provider.append_log(f"the operator's decision about {step} in {self._program.name}: {action}")
        self.accepted[f"{action} past a pivot"] += 1
        return True

    def _get_step(self, row: EffectView) -> Step | None:
        """A step that failed before its first attempt has no stored request."""
        return next((self._provider.scenario.steps[name] for name in find_step_names(row.request)), None)

    async def _list_failed_steps(self, saga: str) -> list[str]:
        with suppress(RPCError):
            status = await self._client.get_workflow_handle(reconciliation_id(saga)).query("rescind_open")
            return [step["step"] for step in (status or {"steps": []})["steps"] if step["has_failed"]]
        return []

    async def _submit(self, workflow_id: str, action: str, step: str, **fields: Any) -> bool:
        """Return whether the decision was accepted. It is resent until that is known."""
        handle, update_id = self._client.get_workflow_handle(workflow_id), str(uuid.uuid4())
        while True:
            try:
                await handle.execute_update(action, {"step": step, "who": "anna"} | fields, id=update_id)
            except WorkflowUpdateFailedError:
                return False
            except WorkflowUpdateRPCTimeoutOrCancelledError as error:
                if isinstance(error.__cause__, asyncio.CancelledError):
                    raise asyncio.CancelledError from error
            except RPCError as error:
                if error.status is not RPCStatusCode.UNAVAILABLE:
                    return False
            else:
                return self._note(action, step)

    async def _settle(self, saga: str, step_id: str, row: EffectView) -> None:
        step = self._get_step(row)
        effect = step and self._provider.get_live_effect(step.name)
        if step and step.has_lookup and self._choose_from("inspect", "retry") == "retry":
            await self._submit(reconciliation_id(saga), "retry", step_id)
        elif step and effect:
            await self._confirm(saga, step_id, step, effect)
        else:
            await self._submit(reconciliation_id(saga), "absent", step_id)

    async def _confirm(self, saga: str, step_id: str, step: Step, effect: Effect | None) -> None:
        """Complete the step's effect, or make one. A new one appears only if the decision is accepted."""
        provider, key = self._provider, effect.call.key if effect else f"manual-{len(self._provider.log)}"
        if effect and not effect.is_complete:
            provider.complete(effect)
        provider.confirmed.add(step.name)
        position = len(provider.log) + 1  # after every alert so far, even one that left no entry in the log
        result = (
            key if step.kind == "undoable" else "ok" if step.kind == "remote" else {"address": f"1:{key}"}
        )
        if await self._submit(reconciliation_id(saga), "confirm", step_id, result=result) and not effect:
            call = ProviderCall(action="apply", step=step.name, key=key, store=provider.scenario.first.layout)
            provider.effects.append(Effect(call, position))
            self._note("manual work", step.name)

    def _can_do_manually(self, step: Step) -> bool:
        """The compensation must find the effect by its result, whose format a deploy must not change."""
        is_addressed = step.kind not in ("tool", "quick", "remote") and step.provider != "several writes"
        return is_addressed and step.name in self._program.kept_steps

    async def _decide_pending_pivot(self, saga: str, step_id: str, step: Step) -> None:
        """What the provider settles must need no command."""
        effect = self._provider.get_live_effect(step.name)
        if not effect or effect.is_complete or 0 < step.pending_reads < NEVER_CONFIRMED:
            return
        action = self._choose_from("confirm", "complete", "void")
        if action == "confirm":
            await self._confirm(saga, step_id, step, effect)
        else:
            (self._provider.complete if action == "complete" else self._provider.decline)(effect)
            self._note(action, step_id)

    async def _decide_failed_step(self, saga: str, step_id: str, row: EffectView) -> None:
        step, workflow_id = self._get_step(row), saga.rpartition("/")[0]
        action = self._choose_from("approve", "reject", "confirm", "approve")
        effect = self._provider.get_live_effect(step.name) if step else None
        if step and effect and step.pending_end:
            if step.pending_end != "confirmed at decision" or effect.is_complete:
                return
            self._provider.complete(effect)
        if step and action == "confirm" and self._can_do_manually(step):
            await self._confirm(saga, step_id, step, effect)
            return
        if step:
            self._provider.decided.setdefault(step.name, len(self._provider.log))
        if action == "reject":
            self.has_rejected |= await self._submit(
                workflow_id, "reject", prefix_with_saga_key(saga, step_id), note="it cannot succeed"
            )
        else:
            self._provider.unblocked |= {step.name} if step else set()
            await self._call_again(saga, step_id)

    async def _call_again(self, saga: str, step_id: str) -> None:
        await self._submit(saga.rpartition("/")[0], "approve", prefix_with_saga_key(saga, step_id))

    async def _finish(self, saga: str, failed: dict[str, EffectView]) -> bool:
        provider, layout = self._provider, self._provider.scenario.first.layout
        resets = ("reset", "reset", "reset", "confirm") if self.can_reset else ()
        action = self._choose_from("keep", "undo", *resets)
        for step_id, row in failed.items() if action == "confirm" else ():
            if (step := self._get_step(row)) and self._can_do_manually(step):
                await self._confirm(saga, step_id, step, provider.get_live_effect(step.name))
                return False
        if action in ("reset", "confirm"):
            return self._note("reset")
        provider.finished.setdefault(self._program.name, provider.append_log(f"the operator ends {saga}"))
        if action == "keep":
            params = KeepSagaInput(saga=saga, who="anna", note="finished manually", task_queue=layout)
            with suppress(WorkflowFailureError):  # if it keeps failing, the scenario stalls
                await self._client.execute_workflow(
                    KEEP_SAGA_WORKFLOW,
                    params,
                    id=f"keep-{uuid.uuid4()}",
                    task_queue=choose_operations_queue(0),
                )
                self.has_kept = self._note("keep")
            return False
        self._note("undo")
        provider.operator_undos.setdefault(self._program.name, len(provider.log))
        provider.waived.update(step.name for step in self._program.steps if step.kind == "irreversible")
        undo = UndoSagaInput(
            saga=saga, who="anna", why="returned", let_stand=("model.irreversible",), task_queue=layout
        )
        with suppress(WorkflowFailureError):  # a step may be left for its reconciliation
            await (await start_undo(self._client, undo, join=True)).result()
        return False


class ResumingOperator(PivotOperator):
    """Uses `rescind resume` to call a step again, and to reset a workflow. `refusal` is the last that they got."""

    def __init__(self, client: Client, provider: Provider, program: SagaProgram, servers: Servers) -> None:
        super().__init__(client, provider, program)
        self.refusal: str | None = None
        self._servers = servers

    async def resume_workflow(self, saga: str) -> ResetPlan | None:
        """Return the reset that the command has made, if any."""
        position, preview = len(self._provider.log), await self._servers.preview_resume(saga)
        self.refusal = preview.refusal
        self._provider.append_log(f"resume {self._program.name}: {preview.refusal or preview.lines}")
        # The new run would not repeat a rollback that a cancellation caused, so the warning says to end the saga.
        if self._provider.scenario.interruption == "cancel" and any(
            "was undone" in each for each in preview.concerns
        ):
            return None
        for action in preview.actions:
            if not isinstance(action.subject, OpenGate) and await self._send(action):
                self._provider.resumed[self._program.name], self.has_rejected = position, False
                return action.subject.plan
        return None

    async def _call_again(self, saga: str, step_id: str) -> None:
        """The command leaves a step that a fallback may have replaced to `approve`."""
        for action in (await self._servers.preview_resume(saga)).actions:
            if isinstance(action.subject, OpenGate) and action.subject.key == f"{saga}/{step_id}":
                if await self._send(action):
                    self._note("resume", step_id)
                return
        await super()._call_again(saga, step_id)

    async def _send(self, action: ResumeAction) -> bool:
        with suppress(Stopped):  # the saga can have changed since the preview
            await action.send(Server(self._client, "model"), who="anna", note=None, proof=None)
            return True
        return False
