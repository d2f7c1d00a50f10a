"""The steps of `steps.py` as `Tool`s."""

from datetime import timedelta

import rescind
from rescind import Absent, Applied, Call, Receipt, Restoration
from rescind.evidence import Refused
from tests.system.applications.deploys.bank import Activities, book, find_payment, reverse
from tests.system.applications.program import Declined

ACTIVITIES = []


class Details(rescind.Request):
    """What a payment is for."""

    order: str
    amount: int
    text: str


class Payment(rescind.Result):
    """An entry in the provider's books."""

    id: str


def build_tool(name: str, *, is_reversible: bool, **options) -> rescind.Tool:
    define = Activities(suffix=f"{name}_{__package__}").define

    @define
    async def pay(call: Call[Details]) -> Payment:
        details = call.request
        try:
            return Payment(id=await book(details.order, details.amount, details.text, key=call.key))
        except Declined as error:
            raise Refused(str(error)) from error

    @define
    async def refund(receipt: Receipt[Details, Payment]) -> Restoration:
        await reverse(receipt.call.request.order, receipt.result.id, key=receipt.call.key)
        return Restoration.exact()

    @define
    async def find_by_key(call: Call[Details]) -> Applied[Payment] | Absent:
        found = await find_payment(call.request.order, key=call.key)
        return Applied(result=Payment(id=found)) if found else Absent()

    return rescind.Tool(
        name=f"{__package__}.{name}",
        description="Charge the card.",
        forward=pay,
        compensate=refund if is_reversible else None,
        is_reversible=is_reversible,
        repeat=rescind.Repeat.DEDUPLICATED if options.pop("idempotent") else rescind.Repeat.NEVER,
        **{"lookup": find_by_key} | options,
    )


BOTH = {"idempotent": True, "retries": rescind.Retries(tries=1), "max_provider_delay": timedelta(0)}
CHARGE = build_tool("charge", is_reversible=True, undo_retries=rescind.Retries(tries=1), **BOTH)
PAYOUT = build_tool("payout", is_reversible=False, risk=rescind.Risk.HIGH, **BOTH)
TOOLS = charge, payout = CHARGE, PAYOUT


async def call(saga, step, order, amount, text, **_):
    return await saga.step(step, Details(order=order, amount=amount, text=text))
