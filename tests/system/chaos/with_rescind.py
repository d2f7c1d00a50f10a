"""The order as a saga with Rescind."""

from datetime import timedelta

from temporalio import workflow
from temporalio.exceptions import ApplicationError

from rescind import Saga

with workflow.unsafe.imports_passed_through():
    from tests.system.chaos.steps import SET_ADDRESS, TAKE_ITEM, SetAddress, charge, put_label

_OPTIONS = workflow.ActivityConfig(start_to_close_timeout=timedelta(seconds=20))


@workflow.defn(name="Order")
class OrderWithRescind:
    """Takes the fields of `schedule.Order`."""

    @workflow.run
    async def run(self, order: str, customer: str, ending: str, has_pivot: bool) -> None:
        async with Saga(pivot=charge) if has_pivot else Saga() as saga:
            await workflow.execute_activity(TAKE_ITEM.do, order, **_OPTIONS)
            await saga.step(SET_ADDRESS, SetAddress(customer=customer, order=order))
            await workflow.execute_activity(charge, args=[order, ending == "decline"], **_OPTIONS)
            await workflow.execute_activity(put_label, args=[order, ending == "refuse"], **_OPTIONS)
            if ending == "fail":
                raise ApplicationError("the order fails after its last step")
            await saga.commit()
