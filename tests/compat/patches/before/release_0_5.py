"""Runs of 0.5.0."""

from datetime import timedelta

from temporalio import workflow
from temporalio.exceptions import ApplicationError

from rescind import Saga
from tests.compat.patches import scenario_after_commit, scenario_quick_calls, scenarios
from tests.compat.patches.before.stage import Scenario, terminate_after
from tests.compat.patches.scenario_pivot import post_parcel
from tests.compat.patches.scenarios import WRITE, Write


@workflow.defn(sandboxed=False)
class PostApprovedParcel:
    """Waits for approval, although it has pre-approved the function."""

    @workflow.run
    async def run(self, order: str) -> None:
        async with Saga(approved=[post_parcel]):
            await workflow.execute_activity(post_parcel, order, start_to_close_timeout=timedelta(seconds=10))


@workflow.defn(sandboxed=False)
class UndoFinalCommit:
    """Is undone after its final commit, by a rollback or by an error."""

    @workflow.run
    async def run(self, name: str) -> None:
        async with Saga() as saga:
            await saga.step(WRITE, Write())
            await saga.commit(final=True)
            await workflow.sleep(0.01)
            if name.endswith(".error"):
                raise ApplicationError("the guest withdrew")
            await saga.rollback()


@workflow.defn(sandboxed=False)
class CommitTwice:
    """A plain commit replaces a final one, or a final one follows the block."""

    @workflow.run
    async def run(self, name: str) -> None:
        async with Saga() as saga:
            await saga.step(WRITE, Write())
            if name.endswith(".replaced"):
                await saga.commit(final=True)
            await saga.commit()
        if name.endswith(".after-block"):
            await saga.commit(final=True)
        async with Saga() as second:  # it is rejected unless the first saga's commit is final
            await second.step(WRITE, Write())


TOOLS = [*scenarios.TOOLS, *scenario_after_commit.TOOLS]
ACTIVITIES = [post_parcel, *scenario_after_commit.ACTIVITIES, *scenario_quick_calls.ACTIVITIES]
SCENARIOS = {
    "rescind-approves-by-any-name": Scenario(PostApprovedParcel, terminate_after("TIMER_STARTED")),
    "rescind-holds-final-commit": Scenario(scenario_after_commit.ShipAfterCommit),
    "rescind-holds-final-commit.after-block": Scenario(CommitTwice),
    "rescind-holds-final-commit.error": Scenario(UndoFinalCommit),
    "rescind-holds-final-commit.replaced": Scenario(CommitTwice),
    "rescind-holds-final-commit.rollback": Scenario(UndoFinalCommit),
    "rescind-quick-calls": Scenario(scenario_quick_calls.TagLocally, plugin={"quick_steps": True}),
    "rescind-reports-late-calls": Scenario(scenario_after_commit.ShipAfterRollback),
}
