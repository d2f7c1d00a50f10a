"""A saga whose irreversible pivot is pre-approved as a function."""

from datetime import timedelta

from temporalio import activity, workflow

from rescind import Risk, Saga, undoable


@activity.defn
async def post_parcel(order: str) -> str:
    return order


undoable(post_parcel, undo=None, risk=Risk.HIGH)


@workflow.defn(sandboxed=False)
class PostParcel:
    """Commits after its pivot, without a request for approval."""

    @workflow.run
    async def run(self, order: str) -> None:
        async with Saga(pivot=post_parcel, approved=[post_parcel]) as saga:
            await workflow.execute_activity(post_parcel, order, start_to_close_timeout=timedelta(seconds=10))
            await saga.commit()


ACTIVITIES = [post_parcel]
SCENARIOS = {"rescind-pivot": PostParcel, "rescind-approves-by-any-name": PostParcel}
