"""Handles the `approve` and `reject` Updates, and finds the step that each one is about.

The Updates take plain JSON, because Temporal drops input that it cannot decode.

A deploy can change a request, so a handler goes by the digest in the history. Only a validator, which is never
replayed, compares a decision with the request that the code makes now.
"""

from dataclasses import dataclass
from typing import TYPE_CHECKING

from pydantic import JsonValue
from temporalio import workflow

from rescind._core.approvals._decisions import (
    ApprovalDecision,
    Verdict,
    format_changed_request,
    make_invalid_decision_error,
    match_decision_to_step,
    parse_approval_decision,
    qualify_step,
)
from rescind._core.approvals._payloads import RequestApprovalInput
from rescind._core.protocol._report import PendingApproval, Record

if TYPE_CHECKING:
    from rescind._core.saga._approvals import ApprovalCoordinator

# No `from __future__ import annotations`: Temporal would recompile the handlers' annotations in every run.


@dataclass(slots=True)
class ApprovalRequest:
    """A step's request as the code makes it now, and the digest with which the history has it.

    Histories before 0.8.0 have no digest. The current one takes its place, as it did in those releases. Their
    decisions may still name it, so `decided_digest` has that of the last one which the ledger accepted.
    """

    record: Record
    current: RequestApprovalInput
    recorded_digest: str | None = None
    decided_digest: str | None = None

    @property
    def is_outdated(self) -> bool:
        """Whether the two differ. A replay may answer otherwise, so this can choose an input but never a command."""
        return (self.decided_digest or self.recorded_digest) not in (None, self.current.digest)

    def expand_digest(self, prefix: str | None) -> str:
        """Return the whole digest that a decision means. One that fits neither request is left to the ledger."""
        digests = (self.recorded_digest, self.current.digest, prefix)
        return next(each for each in digests if each and each.startswith(prefix or ""))


_Waiting = dict[str, tuple[str, ApprovalRequest, PendingApproval]]
"""By qualified step name: the saga's key, the request, and its status with the digest of the history."""


class DecisionRouter:
    """Handles a workflow's approval Updates. `coordinators` holds the sagas that need a decision, by key."""

    def __init__(self) -> None:
        self.coordinators: dict[str, ApprovalCoordinator] = {}

    def register(self) -> None:
        """Set the handlers. Adds no history event."""
        workflow.set_update_handler(Verdict.APPROVE, self._handle_approve, validator=self._validate_approve)
        workflow.set_update_handler(Verdict.REJECT, self._handle_reject, validator=self._validate_reject)

    def has_pending_approvals(self) -> bool:
        """Return whether any saga waits for a decision."""
        return any(coordinator.has_pending_approvals for coordinator in self.coordinators.values())

    def _validate_approve(self, argument: JsonValue) -> None:
        decision = parse_approval_decision(Verdict.APPROVE, argument)
        self._validate_decision(decision)
        # The activity checks this too, but not on a worker before 0.8.0.
        for name, (_, request, pending) in self._list_waiting(decision.step).items():
            if (
                decision.digest is None
                and request.current.has_changed
                and pending.digest == request.current.digest
            ):
                raise make_invalid_decision_error(format_changed_request(name, pending.digest))

    def _validate_reject(self, argument: JsonValue) -> None:
        self._validate_decision(parse_approval_decision(Verdict.REJECT, argument))

    def _validate_decision(self, decision: ApprovalDecision) -> None:
        if any(coordinator.is_requesting(decision.step) for coordinator in self.coordinators.values()):
            return
        named = self._list_waiting(decision.step)
        may_be_meant = any(
            request.recorded_digest is None or request.current.digest.startswith(decision.digest or "")
            for _, request, _ in named.values()
        )
        if not may_be_meant or _match_digest(decision, named):
            self._find_request(decision, is_validated=False)
        elif len(named) > 1 and decision.step not in named:  # a saga without a key has no longer name
            raise make_invalid_decision_error(
                f"the request may have changed, so its digest does not identify it; name one of {', '.join(named)}"
            )

    async def _handle_approve(self, argument: JsonValue) -> str:
        """Approve a pending step: {"step": "...", "who": "...", "note": "..."}."""
        return await self._handle_decision(Verdict.APPROVE, argument)

    async def _handle_reject(self, argument: JsonValue) -> str:
        """Reject a pending step, which makes it fail: {"step": "...", "who": "...", "note": "..."}."""
        return await self._handle_decision(Verdict.REJECT, argument)

    async def _handle_decision(self, verdict: Verdict, argument: JsonValue) -> str:
        decision = parse_approval_decision(verdict, argument)
        # Approvers can see a request in the ledger before its activity has returned.
        if early := [each for each in self.coordinators.values() if each.is_requesting(decision.step)]:
            await workflow.wait_condition(
                lambda: not any(each.is_requesting(decision.step) for each in early)
            )
        key, request = self._find_request(decision, is_validated=not early)
        return await self.coordinators[key].apply_decision(request, verdict, decision)

    def _list_waiting(self, step: str | None = None) -> _Waiting:
        """Return the pending requests of a step, whose name may omit `<key>~`, or all of them."""
        return {
            qualify_step(key, name): (
                key,
                request,
                waits.model_copy(update={"digest": request.recorded_digest or waits.digest}),
            )
            for key, coordinator in self.coordinators.items()
            for name, request in coordinator.requests.items()
            if (waits := request.record.waits) and step in (None, name, qualify_step(key, name))
        }

    def _find_request(self, decision: ApprovalDecision, *, is_validated: bool) -> tuple[str, ApprovalRequest]:
        """Return the saga key and the request of a decision. A digest that `is_validated` need not match again."""
        named = self._list_waiting(decision.step)
        matches = _match_digest(decision, named)
        if len(matches) > 1:
            raise make_invalid_decision_error(
                f"several sagas wait at {decision.step}; add the digest or name one of {', '.join(matches)}"
            )
        # Only a history before 0.8.0 can leave several steps without a match. The activity's ID names the step, so if
        # the oldest is the wrong one, the replay fails instead of approving it.
        if candidates := matches or (is_validated and sorted(named, key=lambda name: name != decision.step)):
            return named[candidates[0]][:2]
        waiting = self._list_waiting()
        return waiting[match_decision_to_step(decision, {name: each[2] for name, each in waiting.items()})][
            :2
        ]


def _match_digest(decision: ApprovalDecision, waiting: _Waiting) -> list[str]:
    return [
        name for name, (_, _, pending) in waiting.items() if pending.digest.startswith(decision.digest or "")
    ]
