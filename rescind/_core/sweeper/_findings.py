"""Words each finding of the sweeper: what is wrong, what that means for the effects, and what an operator should do.

`_incidents.py` decides when a finding is reported, and `_delivery.py` sends the alert.

Other code depends on two parts of a finding:

- Its key is `<kind>/<saga ID>` if it concerns one saga, and otherwise begins with the kind or is the kind. The key is
  stored between sweeps, and the kind names the incident and the ledger's stall. A finding with a changed key is new.
- An application's error may appear only at the end of `what`, after `LAST_ERROR_PREFIX`. `redact_alert` removes it
  there if the ledger is encrypted.

A function's name does not give its kind. The kind `stalled` is only for a workflow task that keeps failing, and
`SweepResult.stalled` lists its sagas. A slow step is `held-up`, and a slow undo `no-progress`. Do not use the kind
`unfinished`, because the ledger takes a stall of that kind to mean that the saga has stopped past its pivot.
"""

from collections.abc import Iterable, Sequence

from rescind._core.adapters._decline_advice import format_stall_advice
from rescind._core.adapters._step_kind import is_remote_tool
from rescind._core.alerts._models import SweepFinding
from rescind._core.contract._errors import truncate_text
from rescind._core.contract._sentences import LAST_ERROR_PREFIX
from rescind._core.ledger._errors import LedgerBehind
from rescind._core.protocol._formatting import format_command, quote_text
from rescind._core.protocol._pivot_advice import format_options, format_past_pivot, offer_show
from rescind._core.protocol._remote_calls import FINISH_REMOTE_ACTIVITY
from rescind._core.protocol._saga_activities import PAUSED_AFTER_COMMIT
from rescind._core.recovery._claim_activity import format_duration
from rescind._core.reports._waits import Wait, WaitKind, WaitState
from rescind._core.temporal_reads._paused_commits import PAUSED_COMMIT_STALL

_MAX_EXAMPLE_SAGAS = 3

_NONDETERMINISM_CODE = "TMPRL1100"
"""The code in the SDK's message about a non-deterministic workflow."""

_MAX_CAUSE_CHARS = 800
"""Limits the size of a sweep's result, which carries all open findings."""


def add_show_command(finding: SweepFinding, saga: str, text: str = "Details") -> SweepFinding:
    """End a finding's action with the command that shows its saga. A finding about a namespace or a ledger has none."""
    if "/" not in saga:  # a saga's ID has a slash, and a namespace's ID has none
        return finding
    to_do = format_options(f"{finding.to_do}.", [offer_show(text, saga)])
    return finding.model_copy(update={"to_do": to_do})


def missing_workflows_finding(sagas: Sequence[str], scanned: int) -> SweepFinding:
    """Report that Temporal does not know the workflows of many sagas."""
    return SweepFinding(
        key="many-gone",
        what=(
            f"{len(sagas)} of {scanned} open sagas have a workflow that is unknown to Temporal "
            f"({_format_example_sagas(sagas)}); the server may have been wiped or replaced"
        ),
        world="nothing was undone, so any steps that they applied remain",
        to_do="reconnect the original server. If the workflows are lost, undo each saga, as with "
        f"`{format_command('rescind', 'undo', sagas[0])}`",
    )


def lost_seal_finding(saga: str, outstanding: int) -> SweepFinding:
    """Report a completed workflow whose history shows a seal that the ledger does not have."""
    return SweepFinding(
        key=f"not-committed/{saga}",
        what=f"{saga} has completed, but its commit is missing from the ledger, which must have lost writes",
        world=f"nothing was undone; steps still applied: {outstanding}",
        to_do="run `rescind restored --force`",
    )


def paused_commit_finding(saga: str, outstanding: int) -> SweepFinding:
    """Report an open saga whose workflow has ended while a bug had paused it after the saga's final commit."""
    keep = format_command("rescind", "keep", saga, options=("--note", "REASON"))
    return SweepFinding(
        key=f"{PAUSED_COMMIT_STALL}/{saga}",
        what=f"a bug paused {saga} right after its final commit, and its workflow ended before the commit was recorded",
        world=f"nothing was undone, and the saga keeps any locks that it holds; steps still applied: {outstanding}",
        to_do=(
            f"to keep the steps, run `{keep}`, and do by hand any work that follows the commit. To undo them, run "
            f"`{format_command('rescind', 'undo', saga)}`"
        ),
    )


def sweep_error_finding(saga: str, reason: str) -> SweepFinding:
    """Report a saga that the sweeper failed to inspect or recover."""
    return SweepFinding(
        key=f"not-looked-at/{saga}",
        what=f"the sweeper cannot process {saga}{LAST_ERROR_PREFIX}{reason}",
        world="any steps that it applied remain; other sagas are unaffected",
        to_do=f"fix the error, or run `{format_command('rescind', 'undo', saga)}`",
    )


def sealed_orphan_finding(saga: str) -> SweepFinding:
    """Report a sealed saga whose workflow is no longer known to Temporal."""
    return SweepFinding(
        key=f"sealed-and-gone/{saga}",
        what=(
            f"{saga} has committed, but Temporal no longer has its workflow. The workflow probably completed, but "
            "Rescind cannot rule out that it failed after the commit"
        ),
        world="nothing was undone, so any steps that it applied remain",
        to_do=(
            f"keep the effects, or run `{format_command('rescind', 'undo', saga)}`; set workflow retention "
            "longer than any sweeper downtime"
        ),
    )


def _advise(fix: str, stop: str, pivot: str | None) -> str:
    """Offer to stop the workflow as an alternative to the fix, unless that would only leave the saga unfinished."""
    if pivot:
        past_pivot = quote_text(format_past_pivot(pivot))
        return f"{fix}. The saga is {past_pivot}, so stopping its workflow leaves it unfinished"
    return f"{fix}, or {stop}"


def stalled_workflow_finding(saga: str, task: Wait, pivot: str | None = None) -> SweepFinding:
    """Report a running workflow whose workflow task keeps failing."""
    # An encoded failure or a task's timeout can hide non-determinism, so both texts begin with the revert.
    fix = (
        "revert the deploy that made the workflow non-deterministic, and it continues. Then put that edit behind "
        "`workflow.patched()`. If you cannot revert, deploy a fix"
        if _NONDETERMINISM_CODE in (task.last_error or "")
        else "revert any deploy that caused this. Otherwise deploy a fix to let the workflow continue"
    )
    to_do = _advise(fix, "terminate it to undo the saga", pivot)
    if (task.last_error or "").startswith(PAUSED_AFTER_COMMIT):
        to_do = f"{fix}. A termination would not undo a saga that the workflow has already committed"
    return SweepFinding(
        key=f"stalled/{saga}",
        what=f"{saga} is stalled: its workflow task has failed {task.attempts} times{_format_error(task)}",
        world="nothing is being undone, and the workflow cannot process a cancellation",
        to_do=to_do,
    )


def failing_recovery_finding(saga: str, task: Wait) -> SweepFinding:
    """Report an undo or reconciliation workflow whose workflow task keeps failing."""
    return SweepFinding(
        key=f"stalled/{saga}",
        what=f"the recovery of {saga} is stalled: {_format_cause(task)}",
        world="nothing is being undone, and that workflow sends no alerts",
        to_do="fix the error, or terminate that workflow; the sweeper starts a new one",
    )


def stalled_step_finding(saga: str, seconds: float, cause: Wait, pivot: str | None = None) -> SweepFinding:
    """Report a saga that has long waited for one piece of work."""
    return SweepFinding(
        key=f"held-up/{saga}",
        what=f"{saga} has made no progress for {format_duration(seconds)}: {_format_cause(cause)}",
        world="nothing is being undone, and the saga keeps any locks that it holds",
        to_do=_advise_on_stalled_step(saga, cause, pivot),
    )


def _advise_on_stalled_step(saga: str, cause: Wait, pivot: str | None) -> str:
    if cause.state is WaitState.PAUSED:
        return _advise("unpause it with Temporal's CLI", "terminate the workflow to undo the saga", pivot)
    step = cause.step if cause.kind is WaitKind.CALL else None
    fix = "fix the cause to let the saga continue"
    if pivot and step and step != pivot:
        hold = format_command("rescind", "hold", saga, step, options=("--for", "30m"))
        fix += (
            f". Or run `{hold}` before you do the work manually and confirm it. That command says whether you may "
            "begin, or must first check what the failed attempts have done"
        )
    action = _advise(fix, "cancel the workflow to undo the saga", pivot)
    if step and cause.attempts:
        action += format_stall_advice(cause.last_error or "", is_remote=is_remote_tool(cause.activity))
    return action


def stalled_undo_finding(saga: str, seconds: float, cause: Wait | None) -> SweepFinding:
    """Report an undo that has not finished or escalated a step for a long time."""
    detail = f": {_format_cause(cause)}" if cause else ""
    return SweepFinding(
        key=f"no-progress/{saga}",
        what=f"the undo of {saga} has made no progress for {format_duration(seconds)}{detail}",
        world="the undo keeps running; any steps that it has not reached remain applied",
        to_do="check the workers and the provider of the current step",
    )


def running_call_finding(saga: str, cause: Wait) -> SweepFinding:
    """Report an undo that waits for a remote call. Only a call that its workflow has cancelled can be ended sooner."""
    if cause.activity == FINISH_REMOTE_ACTIVITY.name:
        to_do = (
            "wait, because the saga continues when the call ends. To end it now, stop its work at the provider, then "
            "fail its activity with `temporal activity fail` or cancel its Nexus handler. Do not terminate the workflow"
        )
    else:
        to_do = "wait, because the saga continues after that time. To shorten such waits, lower the call's timeouts"
    return SweepFinding(
        key=f"held-up/{saga}",
        what=f"{saga} is held up: {_format_cause(cause)}",
        world="the step and those before it remain applied, and the saga keeps any locks that it holds",
        to_do=to_do,
    )


def stopped_saga_finding(saga: str, unresolved: int) -> SweepFinding:
    """Report an open saga whose workflow has stayed in the block after a step became stuck or in doubt."""
    return SweepFinding(
        key=f"held-up/{saga}",
        what=f"{saga} cannot commit, because {unresolved} of its steps became stuck or in doubt",
        world="nothing is undone, and no lock is released, until its workflow leaves the saga block",
        to_do="cancel the workflow if it is running, then decide about those steps",
    )


def stopped_during_call_finding(saga: str, pivot: str, seconds: float) -> SweepFinding:
    """Report a saga whose workflow has stopped at or after its pivot, while a long call was running."""
    return SweepFinding(
        key=f"held-up/{saga}",
        what=(
            f"{saga} is {format_past_pivot(pivot)}. Its workflow has stopped, but a call may be running "
            f"for another {format_duration(seconds)}"
        ),
        world="its steps stay applied, and it keeps any locks that it holds",
        to_do="do not finish the work manually yet. Wait for the call's outcome, or reset the workflow",
    )


def unserved_queue_finding(saga: str, task: Wait) -> SweepFinding:
    """Report a task whose queue has no workers."""
    return SweepFinding(
        key=f"no-worker/{saga}",
        what=f"{saga} is blocked by a task queue without workers. Pending: {_format_cause(task)}",
        world="any steps that it applied remain; a step is never undone on another task queue",
        to_do="start a worker on that task queue",
    )


def _format_cause(wait: Wait) -> str:
    return truncate_text(wait.text, _MAX_CAUSE_CHARS)


def _format_error(wait: Wait) -> str:
    return LAST_ERROR_PREFIX + truncate_text(wait.last_error, _MAX_CAUSE_CHARS) if wait.last_error else ""


def old_lock_finding(saga: str, seconds: float, pivot: str | None = None) -> SweepFinding:
    """Report a saga that has long held a lock for which others wait."""
    return SweepFinding(
        key=f"old-lock/{saga}",
        what=f"{saga} has held a lock for {format_duration(seconds)}, and other sagas are waiting for it",
        world="the waiting sagas fail when their lock_timeout passes",
        to_do=_advise(
            "run `rescind locks`, then let the holder finish (it may need a decision)", "cancel it", pivot
        ),
    )


def slow_repair_finding(seconds: float) -> SweepFinding:
    """Report a failover whose repair has not finished."""
    return SweepFinding(
        key="ledger-repair",
        what=f"the ledger's repair after a failover or a restore has not finished after {format_duration(seconds)}",
        world="sagas are paused; no step is started, undone or settled",
        to_do="look for the repair's error in the workers' logs, or run `rescind restored` to see it",
    )


def ledger_behind_finding(error: LedgerBehind) -> SweepFinding:
    """Report a ledger that has recorded fewer sweeps than Temporal."""
    return SweepFinding(
        key="ledger-behind",
        what=f"{error.found}: it was restored from an older backup or is the wrong database",
        world="sagas are paused; no step is started, undone or settled",
        to_do="stop the workers, then restore a newer backup or run `rescind restored`",
    )


def unswept_namespace_findings(namespace_ids: Iterable[str]) -> list[SweepFinding]:
    """Report namespaces that have open sagas and no active sweeper."""
    return [
        SweepFinding(
            key=f"unattended/{namespace_id}",
            what=(
                f"the namespace with ID {namespace_id} has open sagas and has not been swept for an hour: its "
                "server was replaced, or none of its workers runs the sweeper"
            ),
            world="nothing was undone, so any steps that they applied remain",
            to_do="start a worker in that namespace or, if it is gone, inspect the ledger view rescind.standing",
        )
        for namespace_id in namespace_ids
    ]


def _format_example_sagas(sagas: Sequence[str]) -> str:
    more = f" and {len(sagas) - _MAX_EXAMPLE_SAGAS} more" if len(sagas) > _MAX_EXAMPLE_SAGAS else ""
    return ", ".join(sagas[:_MAX_EXAMPLE_SAGAS]) + more
