"""A workflow with the one step of `stripe_steps.py`."""

from datetime import timedelta

from temporalio import workflow

from rescind import Saga

with workflow.unsafe.imports_passed_through():
    from stripe_steps import charge_card

OPTIONS = workflow.ActivityConfig(start_to_close_timeout=timedelta(seconds=20))


@workflow.defn
class Pay:
    @workflow.run
    async def run(self, customer: str, card: str, cents: int) -> None:
        async with Saga() as saga:
            await workflow.execute_activity(charge_card, args=[customer, card, cents], **OPTIONS)
            await saga.commit(final=True)
