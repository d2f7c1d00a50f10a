"""A step whose response is lost, and whose lookup settles it."""

from datetime import timedelta

from temporalio import activity, workflow
from temporalio.common import RetryPolicy

with workflow.unsafe.imports_passed_through():
    from rescind import Saga, undoable
    from tests.compat.keywords import new_keywords


@activity.defn
async def lose_parcel() -> str:
    raise TimeoutError


async def find_parcel() -> str | None:
    return "parcel-1"


async def recall_parcel() -> None:
    pass


undoable(
    lose_parcel, undo=recall_parcel, lookup=find_parcel, lookup_by_key=True, **new_keywords(idempotent=False)
)


@workflow.defn
class SendParcel:
    """Commits with the result that the lookup finds."""

    @workflow.run
    async def run(self, _patch: str) -> None:
        async with Saga() as saga:
            await workflow.execute_activity(
                lose_parcel,
                start_to_close_timeout=timedelta(seconds=10),
                retry_policy=RetryPolicy(maximum_attempts=1),
            )
            await saga.commit()


SCENARIOS = {"rescind-settles-by-one-name": SendParcel}
ACTIVITIES = [lose_parcel]
