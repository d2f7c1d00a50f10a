"""A model repeats a write and misspells a field, or lists a message before a call that fails."""

from dataclasses import dataclass

from temporalio import activity, workflow

with workflow.unsafe.imports_passed_through():
    from rescind import Saga, undoable
    from rescind.agents import AgentCalls, AgentOutcome
    from tests.compat.keywords import new_keywords


@dataclass
class Cup:
    """A misspelt `size` leaves the default."""

    size: str = "small"


@activity.defn
async def order_coffee(cup: Cup) -> str:
    return cup.size


@activity.defn
async def post_card(ink: str) -> str:
    return ink


@activity.defn
async def take_back(made: str) -> None: ...


_OPTIONS = {"undo": take_back, "idempotent": True, **new_keywords(creates=True, undo_idempotent=True)}
TOOLS = [undoable(order_coffee, **_OPTIONS), undoable(post_card, stands_if=("ink", "permanent"), **_OPTIONS)]


@workflow.defn
class RepeatCoffee:
    """One coffee is ordered. Release 0.11.0 ordered three, and committed them without a checked success."""

    @workflow.run
    async def run(self, _patch: str) -> None:
        async with Saga() as saga:
            calls = AgentCalls(saga, TOOLS)
            for cup in ({}, {}, {"sise": "large"}):
                await calls.call_or_error_text("activity-order_coffee", {"cup": cup})
            if len(saga.report().steps) == 1:
                AgentOutcome(success=True, summary="").require_success()
            await saga.commit()


@workflow.defn
class PostCardFirst:
    """The card is not posted. Release 0.11.0 posted it."""

    @workflow.run
    async def run(self, _patch: str) -> None:
        async with Saga() as saga:
            await AgentCalls(saga, TOOLS).call_all(
                [("activity-post_card", {"ink": "blue"}), ("misspelt", {})]
            )
            await saga.rollback()


SCENARIOS = {"rescind-checks-model-writes": RepeatCoffee, "rescind-holds-messages": PostCardFirst}
