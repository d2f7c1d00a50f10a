"""Runs of 0.3.0."""

from datetime import timedelta

from temporalio import workflow
from temporalio.exceptions import ApplicationError, FailureError

from rescind import Risk, Saga, saga_part
from tests.compat.patches import scenario_plain_forms as forms
from tests.compat.patches.before.stage import Scenario, terminate_after
from tests.compat.patches.scenario_internal_calls import note_risk
from tests.compat.patches.scenario_lock_path import LockDirectory
from tests.compat.patches.scenario_undoable_calls import pin_note, unpin_note

_TIMEOUT = timedelta(seconds=30)


@workflow.defn(sandboxed=False)
class CommitUnenteredSaga:
    """Completes, although its commit seals nothing."""

    @workflow.run
    async def run(self, _name: str) -> None:
        await Saga().commit()


@workflow.defn(sandboxed=False)
class NoteRiskStrictly:
    """Its untracked call passes for Rescind's own, even under `undoable_only`."""

    @workflow.run
    async def run(self, _name: str) -> None:
        async with Saga(undoable_only=True) as saga:
            await workflow.execute_activity(note_risk, Risk.HIGH, start_to_close_timeout=_TIMEOUT)
            await saga.commit()


@saga_part
@workflow.defn(sandboxed=False)
class PinInChild:
    """A child saga with one step."""

    @workflow.run
    async def run(self, text: str) -> None:
        await workflow.execute_activity(pin_note, text, start_to_close_timeout=_TIMEOUT)


@workflow.defn(sandboxed=False)
class UnpinElsewhere:
    """Calls a compensation for a child's step, after the commit, or after the rollback, as its variant says."""

    @workflow.run
    async def run(self, name: str) -> None:
        variant = name.partition(".")[2]

        async def unpin() -> None:
            await workflow.execute_activity(unpin_note, variant, start_to_close_timeout=_TIMEOUT)

        try:
            async with Saga() as saga:
                if variant == "child":
                    await workflow.execute_child_workflow(PinInChild.run, variant)
                    await unpin()
                    await unpin()  # it finds no step, and runs as written
                else:
                    await workflow.execute_activity(pin_note, variant, start_to_close_timeout=_TIMEOUT)
                if variant == "after-rollback":
                    raise ApplicationError("declined")
                await saga.commit()
        except FailureError:
            await unpin()
        if variant == "after-commit":
            await unpin()


TOOLS = []
ACTIVITIES = [*forms.ACTIVITIES, note_risk]
SCENARIOS = {
    "rescind-any-lock-path": Scenario(LockDirectory),
    "rescind-checks-failed-child": Scenario(forms.StartUnservedChild),
    "rescind-exact-compensation-unpin_note": Scenario(forms.UnpinTwice),
    "rescind-exact-compensation-unpin_note.after-commit": Scenario(UnpinElsewhere),
    "rescind-exact-compensation-unpin_note.after-rollback": Scenario(UnpinElsewhere),
    "rescind-exact-compensation-unpin_note.child": Scenario(
        UnpinElsewhere, worker={"workflows": [UnpinElsewhere, PinInChild]}
    ),
    "rescind-explicit-internal-calls": Scenario(NoteRiskStrictly),
    "rescind-rejects-commit-outside-block": Scenario(CommitUnenteredSaga),
    "rescind-rejects-unjoined-calls": Scenario(forms.PinBesideSaga),
    "rescind-saga-per-run": Scenario(forms.SagaAfterContinueAsNew),
    "rescind-settles-without-worker": Scenario(
        forms.PinOnUnservedQueue, terminate_after("ACTIVITY_TASK_SCHEDULED", 2)
    ),
}
