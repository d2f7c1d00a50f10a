"""An operator who inspects the provider, does what they decide, and reports it truthfully."""

from collections import Counter
from contextlib import suppress
from typing import Any, get_args

from temporalio.client import Client, WorkflowUpdateFailedError, WorkflowUpdateRPCTimeoutOrCancelledError
from temporalio.service import RPCError

from rescind import RecordState
from rescind.ledger import EffectView, SagaView
from rescind.reconciliation import Action, reconciliation_id
from tests.system.model.provider import Provider
from tests.system.model.reference_model import UNRESOLVED
from tests.system.model.scenarios import SpecialKind, find_step_names

_FREE_DECISIONS = 8
"""After this many, the operator resolves every step, so that the scenario ends."""


class Operator:
    """Decides about the unresolved steps of one scenario. `accepted` counts the decisions that were applied."""

    def __init__(self, client: Client, provider: Provider) -> None:
        self.accepted = Counter[str]()
        self._client, self._provider = client, provider
        self._submitted = 0

    async def decide(self, view: SagaView) -> None:
        """Submit one decision for each unresolved step. Only the saga's reconciliation can accept it."""
        reconciliation = self._client.get_workflow_handle(reconciliation_id(view.id.partition("/")[2]))
        for row in (row for row in view.effects if row.state in UNRESOLVED):
            # The reconciliation may not have started yet, or may have retried the step meanwhile.
            with suppress(RPCError, WorkflowUpdateFailedError, WorkflowUpdateRPCTimeoutOrCancelledError):
                status = await reconciliation.query("rescind_open") or {"steps": []}
                step_id = row.key.rpartition(view.id.rpartition("/")[2] + "/")[2]
                if step_id in (step["step"] for step in status["steps"]):
                    action, decision = self._act(row)
                    await reconciliation.execute_update(action.value, decision | {"step": step_id})
                    self.accepted[action.value] += 1

    def _act(self, row: EffectView) -> tuple[Action, dict[str, Any]]:
        provider, [step, *_] = self._provider, find_step_names(row.request)
        provider.apply_late_calls()
        effect = provider.get_live_effect(step)
        kind = provider.scenario.steps[step].kind
        action = self._choose(row, kind, is_live=effect is not None)
        position = provider.append_log(f"the operator decides to {action.value} {step}")
        provider.repaired.add(step)
        decision: dict[str, Any] = {"who": "anna"}
        if action in (Action.RESOLVE, Action.WAIVE):
            decision["note"] = "seen to"
        if action is Action.WAIVE:
            provider.waived.add(step)
        if (
            effect and action is Action.CONFIRM and kind in get_args(SpecialKind)
        ):  # otherwise the lookup has it
            decision["result"] = {"address": f"1:{effect.call.key}"}
        if effect and action is Action.RESOLVE:
            effect.removed_at = position
        return action, decision

    def _choose(self, row: EffectView, kind: str, *, is_live: bool) -> Action:
        actions = [Action.RESOLVE, Action.WAIVE]
        if row.state is RecordState.IN_DOUBT:
            actions.append(Action.CONFIRM if is_live else Action.ABSENT)
        has_lookup = kind not in ("no_lookup", "deduplicated", "threaded", "irreversible")
        if has_lookup or (row.state is RecordState.STUCK and kind != "irreversible"):
            actions.append(Action.RETRY)
        decisions, number = self._provider.scenario.decisions, self._submitted
        self._submitted += 1
        return actions[decisions[number % len(decisions)] % len(actions) if number < _FREE_DECISIONS else 0]
