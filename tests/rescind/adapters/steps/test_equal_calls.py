"""An irreversible call is rejected while an equal one of its workflow is unresolved, and only then."""

from contextlib import suppress

import pytest
from temporalio import workflow
from temporalio.exceptions import FailureError

from rescind import Saga
from tests.rescind.adapters.steps.app import call, get_outcome
from tests.rescind.adapters.steps.books import Books, Declined, declare_payout


def pay_in_sagas(*sellers, has_keys=False):
    """Return a workflow that pays each seller in a saga of its own, and goes on after a failure."""

    async def run():
        for number, seller in enumerate(sellers):
            with suppress(FailureError):
                async with Saga(key=f"try-{number}" if has_keys else None, approved=[Books.pay_out]) as saga:
                    await call(Books.pay_out, seller)
                    await saga.commit(final=True)

    return run


async def pay_in_one_saga():
    async with Saga(approved=[Books.pay_out]) as saga:
        for _ in range(3):
            with suppress(FailureError):
                await call(Books.pay_out, "ada")
        await saga.commit(final=True)


@pytest.mark.parametrize(
    "loop",
    [pay_in_sagas("ada", "ada", "ada"), pay_in_sagas("ada", "ada", has_keys=True), pay_in_one_saga],
    ids=["around the saga", "with a key for each try", "around the call"],
)
async def test_loop_pays_once_after_a_lost_response(app, loop):
    books = Books()
    books.faults = [TimeoutError()]
    declare_payout()
    async with books.serve(app):
        await app.run(loop)
    assert books.payouts == {"ada": 1}


@pytest.mark.parametrize(
    ("faults", "sellers", "options", "payouts"),
    [
        pytest.param([], ["ada"] * 3, {}, {"ada": 3}, id="equal payouts"),
        pytest.param([Declined()], ["ada"] * 2, {}, {"ada": 1}, id="after a decline"),
        pytest.param([TimeoutError()], ["ada", "ben"], {}, {"ada": 1, "ben": 1}, id="another seller"),
        pytest.param([TimeoutError()], ["ada"] * 2, {"allow_repeats": True}, {"ada": 2}, id="allowed"),
    ],
)
async def test_other_payouts_are_made(app, faults, sellers, options, payouts):
    books = Books()
    books.faults = list(faults)
    declare_payout(**options)
    async with books.serve(app):
        await app.run(pay_in_sagas(*sellers, has_keys=True))
    assert books.payouts == payouts


async def test_message_that_stayed_after_a_rollback_does_not_fail_the_next_order(app):
    async def order_twice():
        for key in ("first", "second"):
            with suppress(FailureError):
                async with Saga(key=key, approved=[Books.pay_out]) as saga:
                    await call(Books.pay_out, "ada")
                    if key == "second":
                        await saga.commit()
                        return "ordered"
        return "refused"

    books = Books()
    declare_payout()
    async with books.serve(app):
        assert await get_outcome(await app.start(order_twice)) == "ordered"
    assert books.payouts == {"ada": 2}


async def test_message_that_stayed_does_not_fail_the_order_of_the_next_run(app):
    async def order():
        is_next_run = workflow.info().continued_run_id is not None
        with suppress(FailureError):
            async with Saga(approved=[Books.pay_out]) as saga:
                await call(Books.pay_out, "ada")
                if is_next_run:
                    await saga.commit(final=True)
                    return "ordered"
        return "refused" if is_next_run else workflow.continue_as_new()

    books = Books()
    declare_payout()
    async with books.serve(app):
        assert await app.run(order) == "ordered"
    assert books.payouts == {"ada": 2}
