"""The workflow and activity that take locks from a saga once a worker has verified the operator."""

from dataclasses import replace

from temporalio import activity, workflow
from temporalio.exceptions import ApplicationError

from rescind._core.contract._models import FrozenModel
from rescind._core.identity._errors import ProofRejected
from rescind._core.identity._statement import Statement
from rescind._core.ledger._locks import LockEntry
from rescind._core.protocol._activity_spec import ActivitySpec
from rescind._core.protocol._operator_input import OperatorName, OperatorNote, Proof
from rescind._core.saga._scheduling import start_internal_activity
from rescind._core.worker.internal._approvals import identify_author
from rescind._core.worker.runtime._runtime import WorkerRuntime

RELEASE_LOCKS_WORKFLOW = "rescind.ReleaseLocks"


class ReleaseLocksInput(FrozenModel):
    """The locks to take from the saga with the ledger ID `saga`."""

    saga: str
    locks: tuple[LockEntry, ...]
    who: OperatorName
    note: OperatorNote
    proof: Proof | None = None

    def build_statement(self) -> Statement:
        """Return the statement that the proof must sign."""
        return Statement.for_release(self.saga, (lock.path for lock in self.locks), note=self.note)


RELEASE_LOCKS_ACTIVITY: ActivitySpec[ReleaseLocksInput, list[str]] = ActivitySpec(
    "rescind.release_locks", ReleaseLocksInput, list
)


@workflow.defn(name=RELEASE_LOCKS_WORKFLOW)
class ReleaseLocksWorkflow:
    """Releases locks by force, and returns the resources that the saga still held."""

    @workflow.run
    async def run(self, params: ReleaseLocksInput) -> list[str]:
        """Fail with `NotTaken` as the cause if the operator is not verified."""
        return await start_internal_activity(RELEASE_LOCKS_ACTIVITY, params, "release", "release locks")


async def release_locks(runtime: WorkerRuntime, params: ReleaseLocksInput) -> list[str]:
    """Verify the operator, who needs permission for all the holder's tools, and release the locks."""
    ledger = runtime.ledger
    use = activity.info().workflow_run_id or ""
    outline = await ledger.outline(params.saga)
    if outline is None:
        return []
    tools = (effect.tool for effect in outline.effects if effect.tool)
    try:
        author = await identify_author(
            runtime, params.build_statement(), params.proof, who=params.who, tools=tools, use=use
        )
    except ProofRejected as error:
        raise ApplicationError(
            f"{error}. Nothing was released", type="NotTaken", non_retryable=True
        ) from None
    # If the proof is already consumed, an earlier attempt of this activity has released locks, which still count.
    is_retry = author.proof is not None and await ledger.find_proof(params.saga, author.proof.id) is not None
    released: list[str] = []
    for lock in params.locks:
        was_held = await ledger.force_release(replace(lock, saga=params.saga), who=author, why=params.note)
        if was_held or is_retry:
            released.append(lock.resource)
    return released
