"""What a history tells of a saga's steps, without a worker and without a ledger."""

import base64
import re
from collections.abc import AsyncIterator
from dataclasses import replace
from typing import NoReturn

import pytest
from temporalio.api.history.v1 import HistoryEvent
from temporalio.client import WorkflowHistory
from temporalio.contrib.pydantic import pydantic_data_converter
from temporalio.converter import DataConverter, PayloadCodec

from rescind import Outcome, SagaReport
from rescind._core.reports._history_steps import list_steps
from rescind._core.reports._saga_report import _combine_reports, _FoundSaga
from rescind._core.temporal_reads._run_history import RunHistory, UnreadableHistoryError
from tests.compat.histories import FOLDER


def in_a_child(text: str) -> str:
    """The same history as if each step were one of a child saga, undone by a second order."""

    def moved(payload: re.Match[str]) -> str:
        plain = base64.b64decode(payload[1]).replace(b'"step":"', b'"step":"Family#1/')
        plain = plain.replace(b'"activity_id":"', b'"activity_id":"Family#1/').replace(b'/undo"', b'/undo-2"')
        return f'"data": "{base64.b64encode(plain).decode()}"'

    text = re.sub(r'"data": ?"([^"]*)"', moved, text)
    return re.sub(r'"activityId": ?"(\w+#\d+)', r'"activityId": "Family#1/\1', text).replace(
        '/undo"', '/undo-2"'
    )


async def told(
    text: str, converter: DataConverter = pydantic_data_converter, **options: bool
) -> dict[str, str]:
    """The steps with their states."""

    async def list_events() -> AsyncIterator[HistoryEvent]:
        for event in WorkflowHistory.from_json("recorded", text).events:
            yield event

    run = await RunHistory(converter, "default", "recorded", "", **options).read(list_events())
    steps = await list_steps([run])
    return {step.report.step: step.report.state.value for step in steps}


@pytest.mark.parametrize(
    ("name", "states"),
    [
        ("success", {"make_thing#1": "applied", "make_thing#2": "applied", "make_thing#3": "applied"}),
        ("undone", {"make_thing#1": "undone", "make_thing#2": "undone", "make_thing#3": "absent"}),
        ("quick", {"make_thing#1": "undone", "make_thing#2": "undone", "make_thing#3": "absent"}),
        ("in_doubt", {"make_blind#1": "undone", "make_blind#2": "in_doubt"}),
    ],
)
async def test_history_yields_step_states_for_root_and_child_sagas(name: str, states: dict[str, str]) -> None:
    """Each step with what became of it; the same for a step of a child saga, and for one that a second order undid."""
    text = (FOLDER / f"{name}.json").read_text()
    assert await told(text) == states
    assert await told(in_a_child(text)) == {f"Family#1/{step}": state for step, state in states.items()}


class InvalidTag(Exception):
    """As libraries for encryption have one, each its own."""


class OtherKey(PayloadCodec):
    """Has another key than that by which these payloads were encrypted."""

    async def encode(self, payloads: object) -> NoReturn:
        raise NotImplementedError

    async def decode(self, payloads: object) -> NoReturn:
        raise InvalidTag


@pytest.mark.parametrize("name", ["undone", "quick"])
async def test_history_of_another_application_yields_no_steps(name: str) -> None:
    """It tells nothing, and does not keep the others from being read: encrypted by another key, or of another SDK."""
    text = (FOLDER / f"{name}.json").read_text()
    assert await told(text, replace(pydantic_data_converter, payload_codec=OtherKey())) == {}
    if name == "quick":
        data = base64.b64encode(b'{"ActivityID":"1"}').decode()
        text = re.sub(r'"data": ?"[^"]*"', f'"data": "{data}"', text).replace(
            "core_local_activity", "LocalActivity"
        )
        assert await told(text) == {}


async def test_repair_does_not_take_an_unreadable_history_for_an_empty_one() -> None:
    converter = replace(pydantic_data_converter, payload_codec=OtherKey())

    with pytest.raises(UnreadableHistoryError):
        await told((FOLDER / "undone.json").read_text(), converter, is_strict=True)


@pytest.mark.parametrize(
    ("outcomes", "expected"),
    [
        ("COMPLETED COMPLETED", "COMPLETED"),
        ("UNDONE CANCELED", "CANCELED"),
        ("COMPLETED UNDONE", "INCOMPLETE"),
        ("UNDONE COMPLETED", "INCOMPLETE"),
        ("INCOMPLETE RUNNING UNDONE", "INCOMPLETE"),
        ("RUNNING COMPLETED", "RUNNING"),
        ("LEFT UNDONE", "LEFT"),
    ],
)
def test_report_of_several_sagas_is_clean_only_if_all_have_the_same_end(outcomes: str, expected: str) -> None:
    reports = [SagaReport(saga=f"order/run~{name}", outcome=Outcome[name]) for name in outcomes.split()]

    assert _combine_reports([_FoundSaga(0, report) for report in reports]).outcome is Outcome[expected]
