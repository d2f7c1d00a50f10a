from datetime import timedelta

from temporalio import workflow
from temporalio.common import RetryPolicy

with workflow.unsafe.imports_passed_through():
    from activities import Transfer, deposit, withdraw
    from rescind import Saga

RETRIES = RetryPolicy(maximum_attempts=3, non_retryable_error_types=["Declined"])
OPTIONS = {"start_to_close_timeout": timedelta(seconds=10), "retry_policy": RETRIES}


@workflow.defn
class SendMoney:
    @workflow.run
    async def run(self, transfer: Transfer) -> str:
        async with Saga(pivot=deposit, approved=[deposit]) as saga:
            await workflow.execute_activity(withdraw, transfer, **OPTIONS)
            entry = await workflow.execute_activity(deposit, transfer, **OPTIONS)
            await saga.commit(final=True)
        return entry
