from datetime import timedelta

from temporalio import workflow
from temporalio.common import RetryPolicy
from temporalio.exceptions import ActivityError

with workflow.unsafe.imports_passed_through():
    from activities import Transfer, deposit, refund, withdraw

RETRIES = RetryPolicy(maximum_attempts=3, non_retryable_error_types=["Declined"])
OPTIONS = {"start_to_close_timeout": timedelta(seconds=10), "retry_policy": RETRIES}


@workflow.defn
class SendMoney:
    @workflow.run
    async def run(self, transfer: Transfer) -> str:
        await workflow.execute_activity(withdraw, transfer, **OPTIONS)
        try:
            return await workflow.execute_activity(deposit, transfer, **OPTIONS)
        except ActivityError:
            await workflow.execute_activity(refund, transfer, **OPTIONS)
            raise
