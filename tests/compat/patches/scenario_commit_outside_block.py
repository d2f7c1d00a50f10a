"""A workflow commits a saga whose block it never entered."""

from contextlib import suppress

from temporalio import workflow

from rescind import Saga, SagaRefused


@workflow.defn
class CommitOutsideBlock:
    """Ignore the rejection and complete."""

    @workflow.run
    async def run(self, _patch: str) -> None:
        with suppress(SagaRefused):
            await Saga().commit()


SCENARIOS = {"rescind-rejects-commit-outside-block": CommitOutsideBlock}
