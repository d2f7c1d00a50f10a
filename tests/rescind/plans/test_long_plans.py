"""A long plan's workflow tasks stay short: Temporal fails a task that runs for two seconds."""

import cProfile
import os

from temporalio.bridge.proto.workflow_activation import WorkflowActivation
from temporalio.bridge.proto.workflow_completion import WorkflowActivationCompletion
from temporalio.worker import WorkflowInstance, WorkflowInstanceDetails
from temporalio.worker.workflow_sandbox import SandboxedWorkflowRunner

from rescind.plans import ExecutePlan
from tests.rescind.conftest import NewWorker
from tests.rescind.plans.conftest import Plans

STEPS = 1_000 if os.environ.get("RESCIND_SOAK") else 120
MAX_CALLS = 3_000_000 if os.environ.get("RESCIND_SOAK") else 500_000
"""With 120 steps, the longest activation made 145,000 calls in 0.3 s of profiled CPU time.

So the bound is about one second. The soak's bound is an estimate.
"""

CALLS: list[int] = []
"""The number of function calls in each activation."""


class CountingRunner(SandboxedWorkflowRunner):
    """Temporal's sandbox with a profiler."""

    def create_instance(self, det: WorkflowInstanceDetails) -> WorkflowInstance:
        """See base class."""
        instance = super().create_instance(det)
        activate = instance.activate

        def count(act: WorkflowActivation) -> WorkflowActivationCompletion:
            with cProfile.Profile() as profile:
                completion = activate(act)
            CALLS.append(sum(entry.callcount for entry in profile.getstats()))
            return completion

        setattr(instance, "activate", count)  # noqa: B010  (the sandbox has no hook for it)
        return instance


async def test_long_plan_activations_do_bounded_work(plans: Plans, new_worker: NewWorker) -> None:
    """The plan runs as many steps at a time as it may. Debug mode lifts Temporal's limit for the profiler."""
    CALLS.clear()
    steps = [plans.make(f"s{n}", *([f"s{n - 100}"] if n >= 100 else [])) for n in range(STEPS)]
    async with new_worker(workflows=[ExecutePlan], workflow_runner=CountingRunner(), max_cached_workflows=10):
        done = await plans.done(*steps, parallel=100)
    assert len(done.steps) == STEPS
    assert max(CALLS) < MAX_CALLS, sorted(CALLS)[-5:]
