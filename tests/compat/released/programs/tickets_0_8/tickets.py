from datetime import timedelta

from rescind import Saga
from temporalio import workflow

with workflow.unsafe.imports_passed_through():
    from steps import charge, issue_ticket, pay_organizer

OPTIONS = workflow.ActivityConfig(start_to_close_timeout=timedelta(seconds=20))


@workflow.defn
class SellTicket:
    @workflow.run
    async def run(self, order: str, event: str) -> str:
        async with Saga(pivot=issue_ticket, approved=[issue_ticket, pay_organizer]) as saga:
            await workflow.execute_activity(charge, args=[order, event], **OPTIONS)
            ticket = await workflow.execute_activity(issue_ticket, args=[order, event], **OPTIONS)
            await workflow.execute_activity(pay_organizer, args=[order, event], **OPTIONS)
            await saga.commit(final=True)
        return ticket
