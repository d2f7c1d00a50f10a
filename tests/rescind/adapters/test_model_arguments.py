"""What an activity receives when a running plan or an agent supplies its arguments."""

import asyncio
import json
import uuid
from collections import defaultdict
from dataclasses import dataclass
from typing import Any

import pytest
from temporalio import activity, workflow
from temporalio.client import Client, WorkflowFailureError
from temporalio.worker import UnsandboxedWorkflowRunner

from rescind import Saga, undoable
from rescind._core.saga._patches import Patch
from rescind.agents import AgentCalls, AgentOutcome, undoable_tool
from rescind.agents._tool_calls import ParsedArguments
from rescind.plans import ExecutePlan, ExecutePlanInput, Plan, check
from tests.rescind.conftest import NewWorker
from tests.support.app import define_client

BOOKS: dict[str, list[Any]] = defaultdict(list)
QUOTE_STARTED: dict[str, asyncio.Event] = defaultdict(asyncio.Event)
QUOTE_RELEASED: dict[str, asyncio.Event] = defaultdict(asyncio.Event)


@activity.defn
async def quote_fare(owner: str, *rest: Any) -> dict[str, Any]:
    """Quote as a service whose numbers are doubles. With a further argument, wait for the test."""
    if rest:
        QUOTE_STARTED[owner].set()
        await QUOTE_RELEASED[owner].wait()
    return {"cents": 4200.0, "euros": 42.5}


@activity.defn
async def collect_fare(owner: str, amount: int) -> dict[str, Any]:
    BOOKS[owner].append(amount)
    return {}


@activity.defn
async def tip_driver(owner: str, gift: int) -> dict[str, Any]:
    """Take cents under a name that does not suggest money."""
    BOOKS[owner].append(gift)
    return {}


@activity.defn
async def void_fare(made: dict[str, Any]) -> None: ...


@dataclass
class Fare:
    """A misspelt `currency` leaves the default."""

    owner: str
    currency: str = "eur"


@activity.defn
async def pay_fare(fare: Fare) -> dict[str, Any]:
    BOOKS[fare.owner].append(fare.currency)
    return {"receipt": "r" * 100}


async def note_fare(fare: Fare, copies: int = 1) -> str:
    BOOKS[fare.owner].append(fare.currency * copies)
    return "noted"


async def drop_note(fare: Fare) -> None:
    BOOKS[fare.owner].remove(fare.currency)


TOOLS = [
    *(
        undoable(each, undo=void_fare, idempotent=True, undo_idempotent=True, creates=True)
        for each in (quote_fare, collect_fare, tip_driver, pay_fare)
    ),
    undoable_tool(note_fare, undo=drop_note, failed_if=lambda _: False, undo_idempotent=True, creates=True),
]
client = define_client(TOOLS, scope="module")


def quote(owner: str, name: str, **more: Any) -> dict[str, Any]:
    return {"id": name, "tool": "activity.quote_fare", "arguments": {"owner": owner, **more}}


def collect(owner: str, name: str, reference: str) -> dict[str, Any]:
    arguments = {"owner": owner, "amount": {"$ref": reference, "otherwise": 0}}
    return {
        "id": name,
        "tool": "activity.collect_fare",
        "arguments": arguments,
        "on_failure": [{"action": "skip"}],
    }


@pytest.mark.parametrize(
    ("missing", "books"),
    [
        ([], [4200, 4200]),
        ([Patch.ACCEPT_WHOLE_DECIMALS], [4200]),
        ([Patch.ACCEPT_WHOLE_DECIMALS, Patch.CHECKS_ACTIVITY_ARGUMENTS], [4200, 4200]),
    ],
    ids=["new", "from 0.9.0", "from 0.8.0"],
)
async def test_plan_takes_a_referenced_whole_decimal_but_no_fraction_after_an_upgrade(
    client: Client,
    new_worker: NewWorker,
    task_queue: str,
    monkeypatch: pytest.MonkeyPatch,
    missing: list[Patch],
    books: list[int],
) -> None:
    owner = str(uuid.uuid4())
    steps = [
        quote(owner, "early"),
        collect(owner, "before", "early.value.cents"),
        quote(owner, "late", rest=["wait"]) | {"needs": ["before"]},
        collect(owner, "after", "late.value.cents"),
        collect(owner, "fraction", "late.value.euros"),
    ]
    order = ExecutePlanInput(plan=Plan.model_validate({"steps": steps}))
    patched = workflow.patched
    prefixes = tuple(patch.value for patch in missing)
    async with new_worker(workflows=[ExecutePlan], workflow_runner=UnsandboxedWorkflowRunner()):
        with monkeypatch.context() as old_release:
            old_release.setattr(
                workflow, "patched", lambda name: not name.startswith(prefixes) and patched(name)
            )
            handle = await client.start_workflow(ExecutePlan.run, order, id=owner, task_queue=task_queue)
            await QUOTE_STARTED[owner].wait()
        QUOTE_RELEASED[owner].set()
        await handle.result()
    assert repr(BOOKS[owner]) == repr(books)


@workflow.defn(sandboxed=False)
class PayWithTypos:
    """A hand-written loop."""

    @workflow.run
    async def run(self, owner: str) -> list[str]:
        async with Saga() as saga:
            calls = AgentCalls(saga, TOOLS)
            outputs = [
                await calls.call_or_error_text(function, {"fare": {"owner": owner, field: "usd"}})
                for function in ("activity-pay_fare", "note_fare")
                for field in ("curency", "currency")
            ]
            AgentOutcome(success=True, summary="").require_success()
            await saga.commit(final=True)
        return outputs


async def test_call_with_an_ignored_field_is_not_run(
    client: Client, new_worker: NewWorker, task_queue: str
) -> None:
    owner = str(uuid.uuid4())
    async with new_worker(workflows=[PayWithTypos], max_cached_workflows=0):
        outputs = await client.execute_workflow(PayWithTypos.run, owner, id=owner, task_queue=task_queue)
    assert BOOKS[owner] == ["usd", "usd"]
    assert ["fare.curency" in output for output in outputs] == [True, False, True, False]


async def test_plan_with_an_ignored_field_is_refused_by_the_worker_and_warned_of_elsewhere(
    client: Client, new_worker: NewWorker, task_queue: str
) -> None:
    owner = str(uuid.uuid4())
    step = {
        "id": "pay",
        "tool": "activity.pay_fare",
        "arguments": {"fare": {"owner": owner, "curency": "usd"}},
    }
    checked = check({"steps": [step]}, TOOLS)
    assert (checked.problems, [each.fault for each in checked.warnings]) == ([], ["unknown_field"])
    order = ExecutePlanInput(plan=checked.plan)
    async with new_worker(workflows=[ExecutePlan]):
        with pytest.raises(WorkflowFailureError) as raised:
            await client.execute_workflow(ExecutePlan.run, order, id=owner, task_queue=task_queue)
    assert (raised.value.cause.type, BOOKS[owner]) == ("PlanRefused", [])


@workflow.defn(sandboxed=False)
class TipWithDecimals:
    """Passes on a model's JSON as text, or as an adapter does once its framework has parsed it."""

    @workflow.run
    async def run(self, owner: str, is_parsed: bool) -> None:
        async with Saga() as saga:
            calls = AgentCalls(saga, TOOLS)
            for gift in ("42.00", "42.5", "2.0", "7"):
                text = f'{{"owner": "{owner}", "gift": {gift}}}'
                arguments = ParsedArguments(json.loads(text), text) if is_parsed else text
                await calls.call_or_error_text("activity-tip_driver", arguments)
            AgentOutcome(success=True, summary="").require_success()
            await saga.commit(final=True)


@pytest.mark.parametrize("is_parsed", [False, True])
async def test_decimal_for_an_integer_is_judged_as_the_model_wrote_it(
    client: Client, new_worker: NewWorker, task_queue: str, is_parsed: bool
) -> None:
    owner = str(uuid.uuid4())
    async with new_worker(workflows=[TipWithDecimals], max_cached_workflows=0):
        await client.execute_workflow(
            TipWithDecimals.run, args=[owner, is_parsed], id=owner, task_queue=task_queue
        )
    assert BOOKS[owner] == [2, 7]
