"""Handles the `approve` and `reject` Updates, and finds the step that each one is about.

The Updates take plain JSON, because Temporal drops input that it cannot decode.

A decision names a step, the digest of a request, or both. The digest may be a prefix. A deploy can change a request
while it waits, so the request that the code builds can have another digest than the one in the history. A handler is
replayed and must find the same step again, so it goes by the digest in the history. Only a validator, which is never
replayed, compares a decision with the request that the code makes now.
"""

from dataclasses import dataclass
from typing import NamedTuple, Protocol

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

# No `from __future__ import annotations`: Temporal would recompile the handlers' annotations in every run.


@dataclass(slots=True)
class ApprovalRequest:
    """A step's request as the code makes it now, and the digest with which the history has it.

    Attributes:
        record: The step.
        current: The request as the running code has built it.
        recorded_digest: The digest that an activity has returned. If the history has none, the current digest takes
            its place, as it did when that history was written.
        decided_digest: The digest of the last decision that the ledger accepted. Without a `recorded_digest`, only a
            decision can show which request was approved.
    """

    record: Record
    current: RequestApprovalInput
    recorded_digest: str | None = None
    decided_digest: str | None = None

    @property
    def is_outdated(self) -> bool:
        """Whether the approvers were asked about another request than the current one.

        A replay with other code may get another result, so this can choose an activity's input, but never a command.
        """
        return (self.decided_digest or self.recorded_digest) not in (None, self.current.digest)

    def expand_digest(self, prefix: str | None) -> str:
        """Return the whole digest that a decision's `prefix` means, preferring the recorded one to the current one.

        A prefix that fits neither is returned as it is, and left for the ledger to judge.
        """
        digests = (self.recorded_digest, self.current.digest, prefix)
        return next(each for each in digests if each and each.startswith(prefix or ""))


class _Coordinator(Protocol):
    """What the router needs of a saga. `requests` has the steps that ask for a decision, by name."""

    requests: dict[str, ApprovalRequest]

    @property
    def has_pending_approvals(self) -> bool: ...

    def is_requesting(self, step: str | None) -> bool: ...

    async def apply_decision(
        self, request: ApprovalRequest, verdict: Verdict, decision: ApprovalDecision
    ) -> str: ...


class _WaitingStep(NamedTuple):
    """A step that waits for a decision. `pending` has the history's digest, if the history has one."""

    saga_key: str
    request: ApprovalRequest
    pending: PendingApproval


class DecisionRouter:
    """Handles a workflow's approval Updates. `coordinators` holds the sagas that need a decision, by key."""

    def __init__(self) -> None:
        self.coordinators: dict[str, _Coordinator] = {}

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
        if decision.digest is not None:
            return
        # The approval of a changed request must name its digest. The activity checks this too, but a rejection here
        # adds nothing to the history.
        for name, (_, request, pending) in self._list_waiting(decision.step).items():
            if request.current.has_changed and pending.digest == request.current.digest:
                raise make_invalid_decision_error(format_changed_request(name, pending.digest))

    def _validate_reject(self, argument: JsonValue) -> None:
        self._validate_decision(parse_approval_decision(Verdict.REJECT, argument))

    def _validate_decision(self, decision: ApprovalDecision) -> None:
        """Raise `ApplicationError` unless the decision identifies one waiting step, or it is too early to tell."""
        if any(coordinator.is_requesting(decision.step) for coordinator in self.coordinators.values()):
            return  # the handler checks the decision once the request's activity has returned
        named = self._list_waiting(decision.step)
        # A digest that the history lacks is still valid if it is that of the current request, and cannot be checked
        # in a history without digests. The step's name alone must then identify the request.
        may_have_other_digest = any(
            request.recorded_digest is None or request.current.digest.startswith(decision.digest or "")
            for _, request, _ in named.values()
        )
        if not may_have_other_digest or _match_digest(decision, named):
            self._find_request(decision, is_validated=False)  # raises unless exactly one step matches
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
        found = self._find_request(decision, is_validated=not early)
        return await self.coordinators[found.saga_key].apply_decision(found.request, verdict, decision)

    def _list_waiting(self, step: str | None = None) -> dict[str, _WaitingStep]:
        """Return the waiting steps by qualified name: all of them, or those called `step`, which may omit `<key>~`."""
        waiting: dict[str, _WaitingStep] = {}
        for key, coordinator in self.coordinators.items():
            for name, request in coordinator.requests.items():
                waits = request.record.waits
                qualified_name = qualify_step(key, name)
                if waits and step in (None, name, qualified_name):
                    pending = waits.model_copy(update={"digest": request.recorded_digest or waits.digest})
                    waiting[qualified_name] = _WaitingStep(key, request, pending)
        return waiting

    def _find_request(self, decision: ApprovalDecision, *, is_validated: bool) -> _WaitingStep:
        """Return the step that a decision is about, or raise `ApplicationError`.

        If the decision `is_validated`, its digest need not match, because the validator has accepted its step's name.
        """
        named = self._list_waiting(decision.step)
        matches = _match_digest(decision, named)
        if len(matches) > 1:
            raise make_invalid_decision_error(
                f"several sagas wait at {decision.step}; add the digest or name one of {', '.join(matches)}"
            )
        if matches:
            return named[matches[0]]
        if is_validated and named:
            if decision.step in named:
                return named[decision.step]
            # Only a history without digests can leave several steps without a match. The activity's ID names the step,
            # so if the oldest is the wrong one, the replay fails instead of approving it.
            return next(iter(named.values()))
        # Nothing matches, so this raises the error that lists the waiting steps.
        waiting = self._list_waiting()
        name = match_decision_to_step(decision, {name: each.pending for name, each in waiting.items()})
        return waiting[name]


def _match_digest(decision: ApprovalDecision, waiting: dict[str, _WaitingStep]) -> list[str]:
    """Return the steps whose digest begins with the decision's. A decision without a digest matches all of them."""
    return [name for name, each in waiting.items() if each.pending.digest.startswith(decision.digest or "")]
