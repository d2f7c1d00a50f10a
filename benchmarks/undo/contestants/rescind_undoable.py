"""Rescind with ordinary Temporal activities, each declared `undoable`."""

from collections.abc import Callable
from datetime import timedelta
from typing import Any, ClassVar

from temporalio import activity, workflow
from temporalio.common import RetryPolicy

import rescind
from benchmarks.undo import vendor
from benchmarks.undo.contestant import (
    CALL_TIMEOUT_SECONDS,
    IN_FLIGHT_SECONDS,
    INITIAL_RETRY_SECONDS,
    MAX_ATTEMPTS,
)
from benchmarks.undo.contestants._rescind import RescindContestant
from benchmarks.undo.steps import Job, Step, Values, VendorCapabilities, load_capabilities
from rescind import Restoration, Retries, Unknown, idempotency_key, undoable
from rescind.evidence import Conflict

TIMEOUT, INTERVAL = timedelta(seconds=CALL_TIMEOUT_SECONDS), timedelta(seconds=INITIAL_RETRY_SECONDS)


@activity.defn
def look(step: Step) -> Values:
    """Read the step's before-image."""
    return vendor.read_before_image(step)


@activity.defn
def undo(step: Step, before: Values, record_id: str, key: str) -> Restoration:
    """Undo the step. `key` is the key of the original call."""
    try:
        residue = vendor.undo_step(step, record_id, key, before)
    except (vendor.ConflictError, vendor.IrreversibleError) as error:
        raise Conflict(str(error)) from error
    return Restoration.residue(residue) if residue else Restoration.exact()


def find(step: Step, before: Values) -> tuple[str, str] | Unknown | None:
    """Return the call's result if it took effect."""
    try:
        record_id = vendor.look_up_step(step, idempotency_key(), before)
    except vendor.OutcomeUnknownError as error:
        return Unknown(why=str(error))
    return (record_id, idempotency_key()) if record_id else None


def declare_activity(collection: str, offer: VendorCapabilities, **more: Any) -> Callable[..., Any]:
    """Define the activity for one collection of a vendor, and declare how to undo it."""

    @activity.defn(name=collection.replace("/", "_"))
    def do(step: Step, before: Values) -> tuple[str, str]:
        return vendor.apply_step(step, idempotency_key()), idempotency_key()

    if offer.has_lookup:
        more |= {"lookup": find, "lookup_by_key": offer.offers != "change"}
        more |= {"creates": not more["lookup_by_key"]}  # its undo itself checks for a later change
    else:
        more |= {"detect_conflicts": False} if offer.offers == "add" else {"creates": True}
    undoable(
        do,
        undo=undo,
        undo_args=lambda args, result: [args.step, args.before, *result],
        idempotent=offer.keys,
        refused=[vendor.Refused],
        max_provider_delay=timedelta(seconds=IN_FLIGHT_SECONDS),
        undo_timeout=TIMEOUT,
        undo_retries=Retries(maximum_attempts=MAX_ATTEMPTS, initial_interval=INTERVAL),
        **more,
    )
    return do


ACTIVITIES: dict[str, Callable[..., Any]] = {}


@workflow.defn
class RunJob:
    """The saga."""

    @workflow.run
    async def run(self, job: Job) -> None:
        """Apply all steps or none."""
        policy = RetryPolicy(INTERVAL, maximum_attempts=MAX_ATTEMPTS, non_retryable_error_types=["Refused"])
        options: dict[str, Any] = {"start_to_close_timeout": TIMEOUT, "retry_policy": policy}
        async with rescind.Saga(locks=[job.resource], read_only_calls=[look]) as saga:
            for step in job.steps:
                before = (
                    await workflow.execute_activity(look, step, **options) if step.verb == "change" else {}
                )
                await workflow.execute_activity(ACTIVITIES[step.where], args=[step, before], **options)
            await saga.commit()


class Saga(RescindContestant):
    """Rescind with `undoable`."""

    title = "Rescind `undoable`"
    workflows = (RunJob,)
    options: ClassVar[dict[str, Any]] = {"undoes_remainder": True}

    def build_activities(self) -> list[Callable[..., Any]]:
        """Declare the activities with this contestant's `options`."""
        for where, offer in load_capabilities().items():
            ACTIVITIES[where] = declare_activity(where, offer, **self.options)
        return [look, undo, *ACTIVITIES.values()]
