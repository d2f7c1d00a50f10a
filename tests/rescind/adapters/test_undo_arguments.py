"""Without `undo_args`, an undo receives the activity's arguments by name."""

from temporalio import activity

from rescind import Call, Receipt, undoable

REFUNDS = []


@activity.defn
async def debit_account(account: str, cents: int) -> None:
    """Debit an account."""


@activity.defn
async def refund_account(account: str, fee: int = 0, cents: int = 1) -> None:
    REFUNDS.append({"account": account, "fee": fee, "cents": cents})


DEBIT = undoable(debit_account, undo=refund_account)


async def test_optional_parameter_between_shared_ones():
    """The undo's own parameter keeps its default, and later arguments do not shift into it."""
    request = DEBIT.request_type(account="ada", cents=4200)
    call = Call[DEBIT.request_type](request=request, key="rsc-1", undo_key="rsc-2")
    result = await DEBIT.forward(call)
    await DEBIT.compensate(Receipt[DEBIT.request_type, DEBIT.result_type](call=call, result=result))
    assert REFUNDS == [{"account": "ada", "fee": 0, "cents": 4200}]
