"""An operator who inspects the provider, does what they decide, and reports it truthfully."""

import time
from collections import Counter
from contextlib import suppress
from typing import Any, get_args

from temporalio.client import Client, WorkflowUpdateFailedError, WorkflowUpdateRPCTimeoutOrCancelledError
from temporalio.service import RPCError

from rescind import RecordState
from rescind._core.ledger._views import EffectView, SagaView
from rescind.reconciliation import Action, ensure_reconciliation, reconciliation_id
from tests.system.model.provider import Provider
from tests.system.model.reference_model import UNRESOLVED
from tests.system.model.scenarios import KEYLESS_UNDO_PROVIDERS, SpecialKind, Step, find_step_names

_NOT_ACCEPTED = (RPCError, WorkflowUpdateFailedError, WorkflowUpdateRPCTimeoutOrCancelledError)
_FREE_DECISIONS = 8
"""After this many, the operator resolves every step, so that the scenario ends."""

_REOPENED_SECONDS = 6
"""How long the operator leaves a reopened step alone. Two scheduled retries would be due in that time."""


class Operator:
    """Decides about the unresolved steps of one scenario. `accepted` counts the decisions that were applied."""

    def __init__(self, client: Client, provider: Provider) -> None:
        self.accepted = Counter[str]()
        self._client, self._provider = client, provider
        self._submitted = 0
        self._reopened_at: dict[str, float] = {}
        self._undone_by_hand: set[str] = set()

    async def decide(self, view: SagaView) -> None:
        """Submit one decision for each unresolved step. Only the saga's reconciliation can accept it."""
        self._provider.apply_late_calls()
        if self._provider.has_late_calls:  # the provider does not show what became of them yet
            return
        saga = view.id.partition("/")[2]
        reconciliation = self._client.get_workflow_handle(reconciliation_id(saga))
        for row in (row for row in view.effects if row.state in UNRESOLVED):
            [name, *_] = find_step_names(row.request)
            if name in self._reopened_at and time.monotonic() < self._reopened_at[name] + _REOPENED_SECONDS:
                continue
            # The reconciliation may not have started yet, or may have retried the step meanwhile.
            with suppress(*_NOT_ACCEPTED):
                status = await reconciliation.query("rescind_open") or {"steps": []}
                step_id = row.key.rpartition(view.id.rpartition("/")[2] + "/")[2]
                if step_id in (step["step"] for step in status["steps"]):
                    action, decision = self._act(row, name)
                    await reconciliation.execute_update(action.value, decision | {"step": step_id})
                    self.accepted[action.value] += 1
                    if action in (Action.RESOLVE, Action.WAIVE):
                        self._provider.left_to_operator.add(name)
                        await self._reopen(saga, step_id, name)

    async def _reopen(self, saga: str, step_id: str, name: str) -> None:
        if not self._provider.scenario.steps[name].is_reopened or name in self._reopened_at:
            return
        for _ in range(3):  # the reconciliation closes as soon as no step is unresolved
            with suppress(*_NOT_ACCEPTED):
                reconciliation = await ensure_reconciliation(self._client, saga)
                decision = {"step": step_id, "who": "anna", "note": "to check again"}
                await reconciliation.execute_update(Action.REOPEN.value, decision)
                self._provider.append_log(f"the operator has reopened {name}")
                self._reopened_at[name] = time.monotonic()
                self.accepted[Action.REOPEN.value] += 1
                return

    def _act(self, row: EffectView, step: str) -> tuple[Action, dict[str, Any]]:
        provider = self._provider
        provider.left_to_operator.discard(step)
        provider.waived.discard(step)
        effect = provider.get_live_effect(step)
        declared = provider.scenario.steps[step]
        action = self._choose(row, declared, is_live=effect is not None)
        position = provider.append_log(f"the operator decides to {action.value} {step}")
        provider.repaired.add(step)
        decision: dict[str, Any] = {"who": "anna"}
        if action in (Action.RESOLVE, Action.WAIVE):
            decision["note"] = "seen to"
        if action is Action.WAIVE:
            provider.waived.add(step)
        if action is Action.CONFIRM:
            provider.confirmed.add(step)
        if effect and action is Action.CONFIRM and declared.kind in get_args(SpecialKind):
            decision["result"] = {"address": f"1:{effect.call.key}"}
        elif effect and action is Action.CONFIRM and not declared.has_lookup:  # otherwise the lookup has it
            decision["result"] = effect.call.key
        if effect and action is Action.RESOLVE:
            effect.removed_at = position
            self._undone_by_hand.add(step)
        return action, decision

    def _choose(self, row: EffectView, step: Step, *, is_live: bool) -> Action:
        if step.name in self._undone_by_hand:
            return Action.RESOLVE
        actions = [Action.RESOLVE, Action.WAIVE]
        if row.state is RecordState.IN_DOUBT:
            actions.append(Action.CONFIRM if is_live else Action.ABSENT)
        can_retry = step.has_lookup or (row.state is RecordState.STUCK and step.kind != "irreversible")
        # A retry vouches that the refund is still due, unless a lookup can check that. None sees manual work.
        is_checked = step.has_lookup and step.name not in self._provider.confirmed
        if can_retry and (is_live or is_checked or step.provider not in KEYLESS_UNDO_PROVIDERS):
            actions.append(Action.RETRY)
        decisions, number = self._provider.scenario.decisions, self._submitted
        self._submitted += 1
        return actions[decisions[number % len(decisions)] % len(actions) if number < _FREE_DECISIONS else 0]
