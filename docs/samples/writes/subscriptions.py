"""A setter: the call replaces a customer's plan, and is its own compensation."""

from datetime import timedelta

from temporalio import activity, workflow

from rescind import Overwrite, Saga, undoable

with workflow.unsafe.imports_passed_through():
    from fake_api import api
    from rescind.evidence import http

OPTIONS = workflow.ActivityConfig(start_to_close_timeout=timedelta(seconds=20))


@activity.defn
def set_plan(customer: str, plan: str) -> None:
    api.put(f"/plans/{customer}", json={"plan": plan}).raise_for_status()


def get_plan(customer: str) -> str:
    return api.get(f"/plans/{customer}").raise_for_status().json()["plan"]


undoable(
    set_plan,
    undo=set_plan,
    writes=Overwrite("plans/{customer}", state=get_plan, restores="plan"),
    idempotent=True,
    classify_error=http.proves,
)


@workflow.defn
class ChangePlan:
    @workflow.run
    async def run(self, customer: str, plan: str) -> None:
        async with Saga() as saga:
            await workflow.execute_activity(set_plan, args=[customer, plan], **OPTIONS)
            await saga.commit(final=True)
