"""A compensation that the workflow calls itself runs once."""

import asyncio
from collections import Counter
from contextlib import suppress

import pytest
from temporalio import activity, workflow
from temporalio.exceptions import ApplicationError

from rescind import Outcome, Saga, StepFailed, undoable, undoable_remote
from tests.rescind.steps.app import BODIES, SECOND, App, RunBody, call, get_outcome, in_saga
from tests.rescind.steps.bank import Bank


@pytest.mark.parametrize("fail", [True, False])
async def test_inside_the_block(app: App, fail: bool) -> None:
    async def body() -> str:
        first = await call("charge", "ada")
        await call("charge", "bob")
        return await call("refund", first, "own")

    bank = Bank()
    bank.declare()
    async with app.serve(*bank.activities):
        assert await app.run(in_saga(body, fail=fail)) == ("Later" if fail else "refunded")
    remaining = [payment[:3] for payment in bank.payments]
    assert (remaining, bank.refunds) == (([], ["own", "rollback"]) if fail else (["bob"], ["own"]))


@pytest.mark.parametrize(("key", "error"), [(None, ApplicationError), ("order", ValueError)])
async def test_after_the_block(app: App, key: str | None, error: type[Exception]) -> None:
    async def body() -> None:
        try:
            async with Saga(key=key):
                payment = await call("charge", "ada")
                raise error("no courier")
        except error:
            await call("refund", payment, "own")
            await call("refund", "another payment", "unrelated")

    bank = Bank()
    bank.declare()
    async with app.serve(*bank.activities):
        assert await app.run(body) is None
    assert (bank.payments, bank.refunds) == ({}, ["rollback", "unrelated"])


async def test_after_a_savepoint(app: App) -> None:
    async def body() -> None:
        async with Saga() as saga:
            try:
                async with saga.savepoint():
                    payment = await call("charge", "ada")
                    raise ApplicationError("no courier")
            except ApplicationError:
                await call("refund", payment, "own")
            await saga.commit()

    bank = Bank()
    bank.declare()
    async with app.serve(*bank.activities):
        assert await app.run(body) is None
    assert (bank.payments, bank.refunds) == ({}, ["rollback"])


async def charge_in_child(saga: Saga, *, fail: bool = False) -> None:
    BODIES[name := f"{workflow.info().workflow_id}-child"] = in_saga(charge_three_times, fail=fail)
    await saga.child(RunBody.run, None, id=name)


async def charge_three_times() -> None:
    for customer in ("ada", "ada", "bob"):
        await call("credit", customer)


class Balances:
    """Neither activity is idempotent."""

    def __init__(self) -> None:
        self.by_customer = Counter()
        undoable(Balances.credit, undo=Balances.debit)

    @activity.defn
    async def credit(self, customer: str) -> None:
        self.by_customer[customer] += 1

    @activity.defn
    async def debit(self, customer: str) -> None:
        self.by_customer[customer] -= 1


@pytest.mark.slow
@pytest.mark.parametrize("end", ["commit", "fail", "except"])
@pytest.mark.parametrize("source", ["child", "failed child", "earlier run", "child of an earlier run"])
async def test_a_step_of_another_run(app: App, source: str, end: str) -> None:
    async def compensate() -> None:
        await asyncio.gather(*(call("debit", customer) for customer in ("ada", "ada", "eve")))

    async def body() -> Outcome:
        with suppress(ApplicationError):
            async with Saga() as saga:
                if not workflow.info().continued_run_id:
                    with suppress(StepFailed):
                        await (
                            charge_in_child(saga, fail="failed" in source)
                            if "child" in source
                            else charge_three_times()
                        )
                    if "earlier" in source:
                        workflow.continue_as_new()
                if end != "except":
                    await compensate()
                if end == "commit":
                    await saga.commit()
        if end == "except":
            await compensate()
        return saga.report().outcome

    bank = Balances()
    async with app.serve(bank.credit, bank.debit):
        assert await app.run(body) == (Outcome.COMPLETED if end == "commit" else Outcome.UNDONE)
    assert bank.by_customer == {"ada": 0, "bob": int(end == "commit" and "failed" not in source), "eve": -1}


@pytest.mark.slow
@pytest.mark.parametrize("in_child", [False, True])
async def test_after_the_commit(app: App, in_child: bool) -> None:
    async def body() -> None:
        async with Saga() as saga:
            await (charge_in_child(saga) if in_child else charge_three_times())
            await saga.commit()
        await call("debit", "ada")
        raise ApplicationError("no courier", type="Later")

    bank = Balances()
    async with app.serve(bank.credit, bank.debit, operations=True, cache=100):
        assert await get_outcome(handle := await app.start(body)) == "Later"
        assert (await app.undo(handle)).outcome is Outcome.UNDONE
    assert bank.by_customer == {"ada": 0, "bob": 0}


@pytest.mark.slow
async def test_a_remote_step(app: App) -> None:
    async def body() -> None:
        async with Saga(undoable_only=True):
            payment = await call("charge", "ada", schedule_to_close_timeout=60 * SECOND)
            raise ApplicationError("no courier", type=await call("refund", payment, "own"))

    bank = Bank()
    undoable_remote(
        "charge",
        undo="refund",
        undo_args=lambda _, payment: [payment],
        idempotent=False,
        task_queue=app.queue,
        name="remote.explicit.charge",
    )
    async with app.serve(*bank.activities, operations=True, cache=100):
        assert await app.run(body) == "refunded"
    assert (bank.payments, bank.refunds) == ({}, ["own"])
