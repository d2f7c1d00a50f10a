"""What an activity receives when a running plan or an agent supplies its arguments."""

import asyncio
import json
import uuid
from collections import defaultdict
from dataclasses import dataclass
from datetime import date
from typing import Any

import pytest
from pydantic import ValidationError
from temporalio import activity, workflow
from temporalio.client import Client
from temporalio.worker import UnsandboxedWorkflowRunner

from rescind import Result, Saga, undoable
from rescind._core.saga._patches import Patch
from rescind.agents import AgentCalls, Limits, RunAgent, RunAgentInput, undoable_tool
from rescind.agents._payloads import MODEL_TURN_ACTIVITY, ModelToolCall, ModelTurnInput, ModelTurnResult
from rescind.plans import ExecutePlan, ExecutePlanInput, Plan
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
        for each in (quote_fare, collect_fare, pay_fare)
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
            typo = {"fare": {"owner": owner, "curency": "usd"}}
            calls = AgentCalls(saga, TOOLS)
            outputs = [
                await calls.call("activity-pay_fare", {"fare": {"owner": owner, "currency": "usd"}}),
                await calls.call("activity-pay_fare", typo),
                await AgentCalls(saga, TOOLS, limits=Limits(max_output_bytes=20)).call(
                    "activity-pay_fare", typo
                ),
                await calls.call("note_fare", typo),
            ]
            await saga.commit(final=True)
        return outputs


async def test_call_with_an_ignored_field_runs_and_keeps_its_value(
    client: Client, new_worker: NewWorker, task_queue: str
) -> None:
    owner = str(uuid.uuid4())
    async with new_worker(workflows=[PayWithTypos], max_cached_workflows=1):
        *outputs, bare = await client.execute_workflow(
            PayWithTypos.run, owner, id=owner, task_queue=task_queue
        )
    correct, misspelt, shortened = map(json.loads, outputs)
    assert BOOKS[owner] == ["usd", "eur", "eur", "eur"]
    assert "fare.curency" in misspelt.pop("rescind_warning")
    assert misspelt == correct == {"value": {"receipt": "r" * 100}}
    assert shortened.keys() == {"shortened", "rescind_warning"}
    assert bare == "noted"


@pytest.mark.parametrize("parse", ["model_validate_json", "model_validate", "constructor"])
def test_result_ignores_the_warning_and_stays_strict(parse: str) -> None:
    class Sent(Result):
        parcels: int
        day: date

    day = date(2099, 1, 10)

    def read(**members: Any) -> Sent:
        output = {"parcels": 1, "day": day, "rescind_warning": "crm_id was ignored"} | members
        if parse == "model_validate_json":
            return Sent.model_validate_json(json.dumps(output, default=str))
        return Sent.model_validate(output) if parse == "model_validate" else Sent(**output)

    assert read() == Sent(parcels=1, day=day)
    assert Sent.model_json_schema()["properties"].keys() == {"changed", "parcels", "day"}
    for wrong in ({"parcels": "1"}, {"other": 1}):
        with pytest.raises(ValidationError) as raised:
            read(**wrong)
        assert [error["loc"] for error in raised.value.errors()] == [tuple(wrong)]


async def test_model_is_told_of_an_ignored_field_and_can_undo_and_repeat_the_call(
    client: Client, new_worker: NewWorker, task_queue: str
) -> None:
    owner = str(uuid.uuid4())
    outputs: list[Any] = []

    @activity.defn(name=MODEL_TURN_ACTIVITY)
    async def answer(params: ModelTurnInput) -> ModelTurnResult:
        outputs[:] = [result.words for turn in params.turns for result in turn.heard]
        script = [
            ("savepoint", {}),
            ("note_fare", {"fare": {"owner": owner, "curency": "usd"}}),
            ("undo_to", {"savepoint": "savepoint-1"}),
            ("note_fare", {"fare": {"owner": owner, "currency": "usd"}}),
            ("finish", {"summary": "", "success": True}),
        ]
        function, arguments = script[len(params.turns)]
        call = ModelToolCall(call="1", function=function, arguments=json.dumps(arguments))
        return ModelTurnResult(said=None, words="", calls=[call])

    order = RunAgentInput(goal="Note the fare", model="a:b", tools=["function.note_fare"])
    async with new_worker(workflows=[RunAgent], activities=[answer], max_cached_workflows=1):
        await client.execute_workflow(RunAgent.run, order, id=owner, task_queue=task_queue)
    output = json.loads(outputs[1])
    assert BOOKS[owner] == ["usd"]
    assert output["value"] == "noted"
    assert "fare.curency" in output["rescind_warning"]
