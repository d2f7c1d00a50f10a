"""Every text, number, date and model that people may give, through a saga's whole life: nothing hangs or is misread."""

import asyncio
import os
from collections import defaultdict
from collections.abc import AsyncIterator
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from typing import Any

import pytest
from hypothesis import HealthCheck, Phase, given, seed, settings
from hypothesis import strategies as st
from pydantic import BaseModel, Field, JsonValue, computed_field
from temporalio import activity, workflow
from temporalio.client import Client, WorkflowFailureError
from temporalio.exceptions import ApplicationError
from temporalio.worker import Worker

from rescind import (
    Absent,
    Applied,
    Call,
    Receipt,
    Request,
    Restoration,
    Result,
    Saga,
    SagaReport,
    Tool,
)
from rescind._core.contract._errors import get_cause_message
from rescind._core.ledger._report import build_report_from_ledger
from rescind.ledger import Ledger
from rescind.recovery import UndoSagaInput, start_undo
from tests.rescind.approvals.conftest import People
from tests.rescind.sagas import Sagas, eventually
from tests.support.app import ConnectApp

FORMLESS: list[JsonValue] = [{"cut": "caf\ud83d"}, [float("inf")]]
"""Values that models take and JSON has no form for."""


class Part(BaseModel):
    """A part of a request and of a result."""

    texts: frozenset[str]
    price: Decimal = Field(alias="inEuros")


class Keep(Request):
    """Keep a value of each kind."""

    case: int
    text: str
    number: int
    ratio: float
    raw: bytes
    day: date
    at: datetime
    lasts: timedelta
    parts: dict[str, Part]
    any: JsonValue

    @computed_field
    def size(self) -> int:
        """How much it is."""
        return len(self.text)


class Kept(Result):
    """What was kept."""

    what: Keep
    key: str

    @computed_field
    def shout(self) -> str:
        """The text, louder."""
        return self.what.text.upper()


WORLD: dict[str, Keep] = {}
UNDONE: defaultdict[int, list[Kept]] = defaultdict(list)


@activity.defn
async def keep(call: Call[Keep]) -> Kept:
    """Keep it."""
    WORLD[call.key] = call.request
    return Kept(what=call.request, key=call.key)


@activity.defn
async def let_go(receipt: Receipt[Keep, Kept]) -> Restoration:
    """Forget it."""
    UNDONE[receipt.call.request.case].append(receipt.result)
    assert WORLD.pop(receipt.result.key) == receipt.call.request == receipt.result.what
    return Restoration.residue(f"somebody has read {receipt.result.what.text!r}")


@activity.defn
async def find(call: Call[Keep]) -> Applied[Kept] | Absent:
    """Whether it is kept."""
    kept = WORLD.get(call.key)
    return Applied(result=Kept(what=kept, key=call.key)) if kept else Absent()


KEEP = Tool(
    name="any.keep",
    description="Keep a value; it can be forgotten.",
    forward=keep,
    compensate=let_go,
    lookup=find,
    is_reversible=True,
)


class Case(BaseModel):
    """One saga.

    Attributes:
        request: What it asks for.
        step: The step's name.
        end: How it ends, after a person has approved the step.
        words: What people say.
    """

    request: Keep
    step: str
    end: str
    words: str


CASES: list[Case] = []


@workflow.defn(sandboxed=False)
class KeepAll:
    """One step that a person approves, and then the end that was wanted."""

    @workflow.run
    async def run(self, number: int) -> str:
        """Keep what this case has, and answer with what the workflow got."""
        case = CASES[number]
        async with Saga(reference=case.words) as saga:
            kept = await saga.step(KEEP, case.request, name=case.step, ask=True)
            if kept.what != case.request:
                return f"the workflow got {kept.what!r}"
            if case.end == "fail":
                raise ApplicationError(case.words, non_retryable=True)
            if case.end == "terminate":
                await workflow.wait_condition(lambda: False)
            await saga.commit()
        return "as it was given"


def cases(number: int) -> list[Case]:
    """So many, the same ones at each run."""
    text = st.text(max_size=30)
    floats = st.floats(allow_nan=False, allow_infinity=False)
    plain = st.recursive(
        st.none() | st.booleans() | st.integers(-(2**53), 2**53) | floats | text,
        lambda inner: st.lists(inner, max_size=3) | st.dictionaries(text, inner, max_size=3),
        max_leaves=6,
    )
    parts = st.builds(
        lambda texts, price: Part(texts=texts, inEuros=price),
        st.frozensets(text, max_size=5),
        st.decimals(allow_nan=False, allow_infinity=False, places=2),
    )
    requests = st.builds(
        Keep,
        case=st.just(0),
        text=text,
        number=st.integers(),
        ratio=floats,
        raw=text.map(str.encode),
        day=st.dates(),
        at=st.datetimes(timezones=st.just(UTC)),
        lasts=st.timedeltas(timedelta(days=-10_000), timedelta(days=10_000)),
        parts=st.dictionaries(text, parts, max_size=3),
        any=plain | st.sampled_from(FORMLESS),
    )
    found: list[Case] = []

    @seed(1)
    @settings(
        max_examples=number, database=None, phases=[Phase.generate], suppress_health_check=list(HealthCheck)
    )
    @given(
        st.builds(
            Case,
            request=requests,
            step=st.text(min_size=1, max_size=20) | st.text(min_size=200, max_size=300),
            end=st.sampled_from(["fail", "terminate", "commit"]),
            words=st.text(min_size=1, max_size=200) | st.just("it was\0 cut, \u202e|`<b>`"),
        )
    )
    def collect(case: Case) -> None:
        found.append(case)

    collect()
    return [
        case.model_copy(update={"request": case.request.model_copy(update={"case": number})})
        for number, case in enumerate(found)
    ]


@pytest.fixture
async def client(connect_app: ConnectApp, task_queue: str) -> AsyncIterator[Client]:
    """A client whose worker knows the tool.

    The cache holds every workflow, because these are queried and the SDK mishandles queries during an eviction
    (docs/differences.md).
    """
    opened = await connect_app([KEEP])
    async with Worker(opened, task_queue=task_queue, workflows=[KeepAll]):
        yield opened


@pytest.mark.parametrize(
    "number",
    [
        pytest.param(6, marks=pytest.mark.ci),
        pytest.param(300 if os.environ.get("RESCIND_SOAK") else 30, marks=pytest.mark.release),
    ],
)
async def test_arbitrary_values_reach_undo_and_report_intact(
    client: Client, ledger: Ledger, task_queue: str, number: int
) -> None:
    """Each saga ends as it was wanted, the undo gets what the call has answered, and the report says so."""
    sagas, room = Sagas(client, ledger, task_queue), asyncio.Semaphore(8)
    UNDONE.clear()
    CASES[:] = cases(number)
    ended = await asyncio.gather(*(_lived(sagas, case, room) for case in CASES))
    assert not any(ended), "\n".join(filter(None, ended))
    assert WORLD == {}


async def _lived(sagas: Sagas, case: Case, room: asyncio.Semaphore) -> str | None:
    """What went wrong in a saga's life."""
    try:
        async with room, asyncio.timeout(200):
            await _live(sagas, case)
    except Exception as error:  # noqa: BLE001  (all of them are told together)
        return f"{case!r}: {type(error).__name__}: {get_cause_message(error)}"
    return None


async def _live(sagas: Sagas, case: Case) -> None:
    number = case.request.case
    id_ = f"{case.words[:50] if number % 2 else 'any'}-{number}-{sagas.task_queue}"
    handle = await sagas.client.start_workflow(KeepAll.run, number, id=id_, task_queue=sagas.task_queue)
    if "\0" in case.step or "\0" in handle.id or case.request.any in FORMLESS:
        assert "Nothing was done" in (await sagas.failure(handle)).message.replace("nothing", "Nothing")
        return
    step = f"{case.step}#1"
    waits = await People(handle).asked(step)
    note = case.words if case.words.strip() else "yes"
    assert note.replace("\0", "\N{REPLACEMENT CHARACTER}") in await People(handle).say(
        "approve", digest=waits.digest, who="anna", note=note
    )
    if case.end == "fail":
        report = await sagas.report(handle)
    elif case.end == "terminate":
        await eventually(lambda: case.request in WORLD.values())
        await handle.terminate(case.words)
        report = await _undone(sagas, handle, committed=False, why=case.words)
    else:
        assert await handle.result() == "as it was given"
        report = await _undone(sagas, handle, committed=True, why=case.words)
    assert [(each.step, each.state) for each in report.steps] == [(step, "undone")]
    assert [kept.what for kept in UNDONE[number]] == [case.request]
    told = build_report_from_ledger(await sagas.view(handle))
    assert [(each.step, each.restoration and each.restoration.detail) for each in told.steps] == [
        (step, f"somebody has read {case.request.text!r}")
    ]


async def _undone(sagas: Sagas, handle: Any, **order: Any) -> SagaReport:
    saga = f"{handle.id}/{handle.first_execution_run_id}"
    wanted = UndoSagaInput(saga=saga, who="anna", task_queue=sagas.task_queue, **order)
    undo = await start_undo(sagas.client, wanted, join=False)
    try:
        return SagaReport.model_validate(await undo.result())
    except WorkflowFailureError as error:
        raise AssertionError(get_cause_message(error)) from error
