"""A step's origin and facts, which the ledger stores so that any worker can settle or undo the step.

Workers of different releases read the same rows. So a field keeps its name, and a new field needs a default that
describes the rows that were stored without it. `ledger/_origins.py` shortens an origin, and `unpack_origin` in
`ledger/sql/steps.sql` restores it. `tests/rescind/ledger/test_facts.py` checks the facts' names.
"""

from datetime import datetime
from typing import Any, Literal

from pydantic import (
    Field,
    JsonValue,
    SerializerFunctionWrapHandler,
    model_serializer,
)
from temporalio.common import Priority

from rescind._core.contract._models import FrozenModel, Restoration
from rescind._core.contract._tool import Risk
from rescind._core.protocol._payloads import UndoSpec


class StepOrigin(FrozenModel):
    """Everything except the receipt that is needed to undo a step without its workflow.

    Attributes:
        task_queue: The task queue that ran the step.
        workflow_id: The workflow that called the step. For a step of a child saga, this is the child.
        run_id: That workflow's run.
        workflow_type: That workflow's type.
        activity_id: The ID of the forward activity.
        scheduled_at: When that activity was scheduled, or None for a local activity.
        headers: The headers in `RescindPlugin(stored_headers=...)`, each a serialized payload in base64.
        dropped_headers: The names of the other headers that the step received.
        header_checksums: Checksums of the dropped headers of a local activity, whose history does not have them.
        undo: How to settle and undo the step. Its `queue` is set, and `compensate` is None if it is irreversible.
        risk: The tool's risk.
        has_critical_undo: Whether the compensation is itself declared as a critical step.
        undo_within: The undo window in seconds, or None for no limit.
        parameters: The parameter names of an `undoable` activity, in order.
        may_duplicate: Whether the step is retried although an earlier attempt may have had an effect of its own.
        concurrent_steps: See `ForwardInput`.
        system: What the tool's `system` function returned before the call.
        deployment_version: The worker's version as `<deployment>.<build ID>`, if it used Worker Versioning.
        priority: The step's priority and fairness key, if it had any.
        default_fields: The dotted paths of the request's fields that have their default value.
        false_renames: A checksum for each key that looked like a renamed field even to the code that made the call.
        guessed_lookup: The lookup's checksum, if the baseline was skipped on the guess that it searches by key.
        stores_old_value: True if the step has `restores`, so that each attempt stores a before-image before its call.
        has_key: Whether a lookup by key can find the effect of every attempt, if that is recorded. A `StepRow` has
            the fact of the same name instead.
        keyless_lookup: Only in a `StepRow`: the checksum of a `Tool`'s lookup at the time of a call that read no key.
        is_detected: Only in a `StepRow`: whether the call's fingerprint was inferred from its result, which happens
            only if it read no key. None if an attempt's outcome was unknown, or the step gets no such fingerprint.
        trial_baseline: Only in a `StepRow`: how a `guessed_lookup` answered, if it ran before the call after
            all, and found nothing. Only stored steps have this.
    """

    task_queue: str
    workflow_id: str
    run_id: str
    workflow_type: str
    activity_id: str
    scheduled_at: datetime | None = None
    headers: dict[str, str] = Field(default={})
    dropped_headers: tuple[str, ...] = ()
    header_checksums: dict[str, str] = Field(default={})
    undo: UndoSpec
    risk: Risk
    has_critical_undo: bool = False
    undo_within: float | None = None
    parameters: tuple[str, ...] = ()
    may_duplicate: bool = False
    concurrent_steps: tuple[str, ...] | None = None
    system: str | None = None
    deployment_version: str | None = None
    priority: Priority | None = None
    default_fields: tuple[str, ...] = ()
    false_renames: tuple[str, ...] = ()
    guessed_lookup: str | None = None
    stores_old_value: bool | None = None
    has_key: bool | None = None
    keyless_lookup: str | None = None
    is_detected: bool | None = None
    trial_baseline: Literal["absent", "empty"] | None = None

    @model_serializer(mode="wrap")
    def _omit_unrecorded(self, dump: SerializerFunctionWrapHandler) -> dict[str, Any]:
        """Keep empty members out of the ledger, whose packed format omits the other members but not these."""
        members: dict[str, Any] = dump(self)
        for name in (
            "guessed_lookup",
            "stores_old_value",
            "has_key",
            "keyless_lookup",
            "is_detected",
            "trial_baseline",
        ):
            if members.get(name, "") is None:
                del members[name]
        for name in ("false_renames", "has_critical_undo"):
            if not members.get(name):
                members.pop(name, None)
        return members


class ReturnedCompensation(FrozenModel):
    """Records that a step's compensation has returned, while the lookup has yet to confirm the undo.

    Attributes:
        effects: A hash of each effect for which it returned. There are several only if the step left duplicates.
        restoration: What it reported.
        value: Its encoded return value, if the workflow called it.
        was_seen: Whether the lookup was known to be able to see the effect when the compensation was called.
        was_recreated: Whether the call had created the effect again, after another saga undid the earlier one.
        may_be_repeated: Whether an earlier call with an unknown outcome may have undone the same effect.
        was_unguarded: Whether it was such a repeat, which neither a key nor the lookup made safe as expected.
        was_blind: Whether the lookup had found nothing by a key that the step's call may not have sent.
        was_found_without_key: Whether a lookup that was expected to search by key had found the effect in another way.
        resent: The names of the writes that its client has sent twice, although it is not safe to repeat.
        awaits_request: Whether the rollback has gone on while an unanswered request may still arrive, and no lookup
            has found an effect since.
        at: When it last returned.
    """

    effects: tuple[str | None, ...]
    restoration: Restoration
    value: JsonValue = None
    was_seen: bool
    was_recreated: bool = False
    may_be_repeated: bool = False
    was_unguarded: bool = False
    was_blind: bool = False
    was_found_without_key: bool = False
    resent: tuple[str, ...] = ()
    awaits_request: bool = False
    at: datetime


class UnknownCompensation(FrozenModel):
    """The latest call of a step's compensation that may have taken effect without returning.

    Attributes:
        has_read_key: Whether the call read its idempotency key. A worker that was killed could not report that.
        names_key: Whether its code named that key. None if that was not recorded, or the step is not `undoable`.
        was_changed: Whether the code of an earlier such call differed in that.
        has_timed_out: Whether it or an earlier such call timed out or never reported, and so may arrive late.
        is_retry_allowed: Whether an operator has retried the undo since.
        seconds_ago: The time since it ended, or since its attempt's deadline, by the ledger's clock.
    """

    has_read_key: bool = False
    names_key: bool | None = None
    was_changed: bool = False
    has_timed_out: bool = False
    is_retry_allowed: bool = False
    seconds_ago: float = 0


class StepFacts(FrozenModel):
    """Evidence for a step's undo, which the ledger keeps apart from its before-image and result.

    `ledger/_facts.py` describes each member, except for `doubtful_call`, which `own_undo/_activities.py` derives.
    """

    is_keyless: bool = False
    lacks_baseline: bool = False
    was_absent: bool = False
    is_confirmed: bool = False
    is_completed: bool = False
    has_failed: bool = False
    ran_to_end: bool = False
    call_failures: JsonValue = None
    overlapping_call: str | None = None
    overlapping_arguments: JsonValue = None
    doubtful_call: str | None = None
    was_seen: bool = False
    was_seen_last: bool | None = None
    unknown_undo: UnknownCompensation | None = None
    may_have_returned: bool = False
    may_be_half_undone: bool = False
    is_repeat_requested: bool = False
    is_early_retry: bool = False
    copy_deadline: datetime | None = None
    returned_at: datetime | None = None
    was_with_operator: bool = False
    lookup_outage: JsonValue = None
    new_name: JsonValue = None
    undo: ReturnedCompensation | None = None


def parse_origin(stored: JsonValue) -> StepOrigin | None:
    """Parse an origin from the ledger. Steps recorded before ledger version 5 have none."""
    return None if stored is None else StepOrigin.model_validate(stored)
