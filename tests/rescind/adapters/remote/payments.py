"""The payments service of `faulty_worker.ts`, as Python activities and as Nexus operations."""

import asyncio
from dataclasses import dataclass
from datetime import timedelta
from pathlib import Path

import nexusrpc
from nexusrpc.handler import StartOperationContext, service_handler, sync_operation
from temporalio import activity, nexus, workflow
from temporalio.exceptions import ApplicationError

from rescind import Sensitive


@dataclass
class Payment:
    """`fault` is decline, fail (after paying), lose (the response) or defer (asynchronous completion)."""

    folder: str
    fault: str = ""
    card: Sensitive[str] = "4242-4242-4242"


def record(payment: Payment, action: str, key: str) -> Path:
    with Path(payment.folder, "log").open("a") as log:
        log.write(f"{action}\n")
    return Path(payment.folder, f"{key}.paid")


async def pay(payment: Payment, key: str) -> str:
    if payment.fault == "decline":
        raise ApplicationError(f"no funds on {payment.card}", type="Declined", non_retryable=True)
    record(payment, "pay", key).touch()
    if payment.fault == "fail":
        raise ApplicationError("failed after paying", type="Broken", non_retryable=True)
    if payment.fault == "lose":
        await asyncio.sleep(12)
    return "receipt"


def repay(payment: Payment, key: str) -> None:
    if Path(payment.folder, "frozen").exists():
        raise ApplicationError("the account is frozen", non_retryable=True)
    record(payment, "repay", key).unlink(missing_ok=True)


def find(payment: Payment, key: str) -> str | None:
    return "receipt" if record(payment, "find", key).exists() else None


@activity.defn(name="Pay")
async def pay_activity(payment: Payment) -> str:
    receipt = await pay(payment, activity.info().activity_id)
    if payment.fault == "defer":
        activity.raise_complete_async()
    return receipt


@activity.defn(name="Repay")
async def repay_activity(payment: Payment) -> None:
    repay(payment, activity.info().activity_id)


@activity.defn(name="FindPayment")
async def find_activity(payment: Payment) -> str | None:
    return find(payment, activity.info().activity_id)


ACTIVITIES = [pay_activity, repay_activity, find_activity]


@nexusrpc.service
class Payments:
    """The Nexus contract."""

    pay: nexusrpc.Operation[Payment, str]
    pay_later: nexusrpc.Operation[Payment, str]
    repay: nexusrpc.Operation[Payment, None]
    find: nexusrpc.Operation[Payment, str | None]


@workflow.defn(sandboxed=False)
class PayLater:
    """Backs the asynchronous operation. Its ID is the step's key."""

    @workflow.run
    async def run(self, payment: Payment) -> str:
        return await workflow.execute_activity(
            pay_activity,
            payment,
            activity_id=workflow.info().workflow_id,
            start_to_close_timeout=timedelta(minutes=1),
        )


@service_handler(service=Payments)
class PaymentsHandler:
    """Identifies each payment by the step's key, prefixed with the tenant."""

    @sync_operation
    async def pay(self, ctx: StartOperationContext, payment: Payment) -> str:
        return await pay(payment, get_key(ctx))

    @nexus.workflow_run_operation
    async def pay_later(
        self, ctx: nexus.WorkflowRunOperationContext, payment: Payment
    ) -> nexus.WorkflowHandle[str]:
        return await ctx.start_workflow(PayLater.run, payment, id=get_key(ctx))

    @sync_operation
    async def repay(self, ctx: StartOperationContext, payment: Payment) -> None:
        repay(payment, get_key(ctx))

    @sync_operation
    async def find(self, ctx: StartOperationContext, payment: Payment) -> str | None:
        return find(payment, get_key(ctx))


def get_key(ctx) -> str:
    return f"{ctx.headers.get('tenant')}-{ctx.headers.get('rescind-step-key')}"
