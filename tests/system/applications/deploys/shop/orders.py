"""The workflow. Its input selects one of the methods below `run`."""

import asyncio
from contextlib import suppress
from datetime import timedelta

from temporalio import workflow
from temporalio.exceptions import ActivityError, ApplicationError

with workflow.unsafe.imports_passed_through():
    from rescind import Saga
    from rescind.agents import AgentCalls, AgentOutcome, Limits
    from tests.system.applications.deploys.bank import notify

    from .steps import CHARGE, PAYOUT, call, charge, payout

IS_SANDBOXED = workflow.unsafe.in_sandbox()


@workflow.defn(name=__package__)
class Order:
    """Charges 100, pays a seller 70, and charges extras of 5 and 6."""

    is_awake = False
    attempts = 1

    @workflow.signal
    def wake(self, is_due: bool) -> None:
        self.is_awake |= is_due

    async def sleep(self) -> None:
        await workflow.wait_condition(lambda: self.is_awake, timeout=timedelta(days=30))

    def open_saga(self, **options) -> Saga:
        self.saga = Saga(**options)
        return self.saga

    async def pay(self, step, amount: int):
        text = f"thnaks for {amount}"
        return await call(self.saga, step, self.id, amount, text, queue=self.queue, attempts=self.attempts)

    async def charge_customer(self) -> None:
        self.payment = await self.pay(charge, 100)

    async def commit(self) -> None:
        await self.saga.commit(final=True)

    @workflow.run
    async def run(self, story: str, queue: str | None) -> None:
        assert IS_SANDBOXED
        self.id, self.queue = workflow.info().workflow_id, queue
        await getattr(self, story)()

    async def buy(self) -> None:
        async with self.open_saga():
            await self.charge_customer()
            await self.commit()

    async def buy_with_retries(self) -> None:
        self.attempts = 0
        await self.buy()

    async def buy_slowly(self) -> None:
        async with self.open_saga():
            await self.charge_customer()
            await workflow.execute_activity(notify, {}, start_to_close_timeout=timedelta(minutes=1))
            await self.sleep()
            await self.commit()

    async def buy_and_wait(self) -> None:
        async with self.open_saga():
            await self.charge_customer()
            await self.commit()
            await self.sleep()

    async def sell_out(self) -> None:
        async with self.open_saga():
            await self.charge_customer()
            raise ApplicationError("sold out")

    async def sell_out_slowly(self) -> None:
        async with self.open_saga():
            await self.charge_customer()
            await self.sleep()
            await self.pay(charge, 5)
            await self.pay(charge, 6)
            raise ApplicationError("sold out")

    async def drop_extras(self) -> None:
        async with self.open_saga() as saga:
            with suppress(ApplicationError):
                async with saga.savepoint():
                    await asyncio.gather(self.pay(charge, 5), self.pay(charge, 6))
                    raise ApplicationError("sold out")
            await self.sleep()
            await self.charge_customer()
            await self.commit()

    async def pay_seller(self, **options) -> None:
        async with self.open_saga(**options):
            await self.charge_customer()
            await self.pay(payout, 70)
            await self.sleep()
            await self.commit()

    async def pay_known_seller(self) -> None:
        await self.pay_seller(approved=[payout])

    async def transfer(self, *, is_slow: bool = False) -> None:
        async with self.open_saga(pivot=payout, approved=[payout]):
            await self.charge_customer()
            await self.pay(payout, 70)
            if is_slow:
                await self.sleep()
            await self.charge_commission()
            await self.commit()

    async def charge_commission(self) -> None:
        self.commission = await self.pay(charge, 5)

    async def transfer_with_retries(self) -> None:
        self.attempts = 0
        await self.transfer()

    async def transfer_slowly(self) -> None:
        await self.transfer(is_slow=True)

    async def subscribe(self) -> None:
        with suppress(ActivityError, ApplicationError):
            async with self.open_saga(key="may"):
                await self.pay(charge, 5)
                raise ApplicationError("sold out")
        await self.sleep()
        async with self.open_saga(key="june"):
            await self.charge_customer()
            await self.commit()

    async def run_agent(self) -> None:
        async with self.open_saga() as saga:
            calls = AgentCalls(saga, [CHARGE, PAYOUT], limits=Limits())
            for amount in (60, 40):
                arguments = {"order": self.id, "amount": amount, "details": {"text": ""}}
                await calls.call_or_error_text(CHARGE.name.replace(".", "-"), arguments)
            await self.sleep()
            AgentOutcome(success=True, summary="").require_success()
            await self.commit()
