"""An agent gives decimals to an activity that takes integers."""

from temporalio import activity, workflow

with workflow.unsafe.imports_passed_through():
    from rescind import Saga, undoable
    from rescind.agents import AgentCalls
    from tests.compat.keywords import new_keywords


@activity.defn
async def rent_cabin(nights: int, amount: int) -> str:
    return f"{nights} nights for {amount} cents"


@activity.defn
async def release_cabin(booking: str) -> None: ...


TOOLS = [
    undoable(
        rent_cabin, undo=release_cabin, idempotent=True, **new_keywords(creates=True, undo_idempotent=True)
    )
]


@workflow.defn
class RentForDecimals:
    """The first call runs, and the second is refused. Release 0.8.0 ran both."""

    @workflow.run
    async def run(self, _patch: str) -> list[str]:
        async with Saga() as saga:
            calls = AgentCalls(saga, TOOLS)
            outputs = [
                await calls.call_or_error_text(calls.functions[0].name, {"nights": 2.0, "amount": amount})
                for amount in (14999, 149.99)
            ]
            await saga.commit()
        return outputs


SCENARIOS = {"rescind-checks-activity-arguments": RentForDecimals}
