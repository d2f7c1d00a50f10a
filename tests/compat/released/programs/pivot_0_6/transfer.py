from contextlib import suppress
from datetime import timedelta

from temporalio import activity, workflow
from temporalio.client import WorkflowFailureError
from temporalio.worker import Worker

from rescind import RescindPlugin, Risk, Saga, undoable
from rescind.cli import connect, run

OPTIONS = workflow.ActivityConfig(start_to_close_timeout=timedelta(seconds=20))
balances, full_mailboxes = {"ada": 100, "ben": 0}, {"ben"}


class Declined(Exception):
    pass


@activity.defn
async def withdraw(account: str, amount: int) -> None:
    balances[account] -= amount


@activity.defn
async def refund(account: str, amount: int) -> None:
    balances[account] += amount


@activity.defn
async def deposit(account: str, amount: int) -> None:
    if account not in balances:
        raise Declined("no such account")
    balances[account] += amount


@activity.defn
async def send_receipt(account: str) -> None:
    if account in full_mailboxes:
        full_mailboxes.remove(account)
        raise Declined("the mailbox is full")


undoable(withdraw, undo=refund, idempotent=False)
undoable(deposit, undo=None, risk=Risk.HIGH, idempotent=False, rejected=[Declined])
undoable(send_receipt, undo=None, risk=Risk.HIGH, idempotent=False, rejected=[Declined])


@workflow.defn
class Transfer:
    @workflow.run
    async def run(self, to: str) -> None:
        async with Saga(pivot=deposit, approved=[deposit, send_receipt]) as saga:
            await workflow.execute_activity(withdraw, args=["ada", 30], **OPTIONS)
            await workflow.execute_activity(deposit, args=[to, 30], **OPTIONS)
            await workflow.execute_activity(send_receipt, to, **OPTIONS)
            await saga.commit()


async def main() -> int:
    client = await connect(plugins=[RescindPlugin()])
    activities = [withdraw, refund, deposit, send_receipt]
    async with Worker(client, task_queue="bank", workflows=[Transfer], activities=activities):
        for to in ("eve", "ben"):
            with suppress(WorkflowFailureError):
                await client.execute_workflow(Transfer.run, to, id=f"transfer-{to}", task_queue="bank")
            print(to, balances)
    return 0


if __name__ == "__main__":
    run(main())
