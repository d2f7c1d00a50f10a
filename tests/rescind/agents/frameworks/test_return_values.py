"""A wrapped tool may return whatever its framework accepts: the model sees it, and the call is undone."""

import json
from base64 import b64encode
from dataclasses import dataclass
from typing import Any

import pytest
from agents import ToolOutputImage, ToolOutputText
from langchain_core.messages import ToolMessage
from pydantic_ai import BinaryContent, ToolReturn

from embedded.scripted_model import Scripted, calls
from tests.rescind.agents.driver import Goal
from tests.rescind.agents.frameworks.conftest import AGENTS, Agent, run_on
from tests.rescind.agents.scenarios import GIVE_UP
from tests.rescind.sagas import Sagas
from tests.rescind.toy_world import World

PNG = b"\x89PNG" + bytes(range(256)) * 40  # larger than the limit on text
PNG_URL = f"data:image/png;base64,{b64encode(PNG).decode()}"
SECRET, PRIVATE = "sk-12345678", "for the application"


class Label:
    """Has no JSON form."""

    def __repr__(self) -> str:
        return f"Label({SECRET})"


@dataclass
class Row:
    """Loses its type in JSON."""

    id: int


CIRCULAR: list[Any] = []
CIRCULAR.append(CIRCULAR)
ODD_VALUES = [
    CIRCULAR,
    {(1, 2): float("nan")},
    "a\0\ud800",
    b"\xff",
    {"log": "x" * 3_000_000},
    iter("ab"),
    object,
]
AS_TEXT = [
    (Label(), "Label([SOME_API_KEY])"),
    (Row(7), "Row(id=7)"),
    ({"a": b"1"}, "{'a': b'1'}"),
    (b"1", "b'1'"),
]
EXPECTED = {
    "loop": [(Label(), "Label([SOME_API_KEY])"), (Row(7), '{"id":7}')],
    "openai": [
        *AS_TEXT,
        (ToolOutputText(text=SECRET), [{"type": "input_text", "text": "[SOME_API_KEY]"}]),
        ([ToolOutputImage(image_url=PNG_URL)], [{"type": "input_image", "image_url": PNG_URL}]),
    ],
    "langgraph": [
        *AS_TEXT,
        ({"a": (1, 2)}, '{"a": [1, 2]}'),
        (ToolMessage("saved", tool_call_id="", artifact=PRIVATE), "saved"),
        (blocks := [{"type": "image_url", "image_url": {"url": PNG_URL}}], blocks),
    ],
    "pydantic-ai": [(Row(7), '{"id":7}'), (ToolReturn(SECRET, metadata=PRIVATE), "[SOME_API_KEY]")],
}


async def hand_back(values: list[Any], agent: Agent, model: Scripted, world: World, sagas: Sagas) -> str:
    """Let the tool return each value, check that every call is undone, and return the model's last request."""
    world.plan |= {f"return {number}": [value] for number, value in enumerate(values)}
    made = (("hand_back", {"world": world.name, "name": str(number)}) for number in range(len(values)))
    model.answers = [calls(*made), GIVE_UP]
    report = await sagas.report(await sagas.start(agent.run, Goal()))
    assert ([step.state for step in report.steps], world.things) == (["undone"] * len(values), {})
    return json.dumps(model.asked[1])


@run_on(*AGENTS)
async def test_model_sees_what_its_framework_makes_of_a_value(
    agent, model, world, sagas, monkeypatch
) -> None:
    monkeypatch.setenv("SOME_API_KEY", SECRET)
    values, expected = zip(*next(EXPECTED[name] for name in AGENTS if AGENTS[name] is agent), strict=True)
    request = await hand_back([*values, *ODD_VALUES], agent, model, world, sagas)
    assert model.heard(1)[: len(values)] == list(expected)
    assert PRIVATE not in request


@run_on("pydantic-ai")
async def test_files_reach_the_model_but_data_that_looks_like_one_does_not(
    agent, model, world, sagas
) -> None:
    image, lookalike = (
        BinaryContent(PNG, media_type="image/png"),
        {"kind": "image-url", "url": "https://a.test/b.png"},
    )
    values = [image, [lookalike, image], ToolReturn("saved", content=["a remark", image])]
    request = await hand_back(values, agent, model, world, sagas)
    assert (
        request.count(PNG_URL) == request.count('"type": "image_url"') + request.count('"input_image"') == 3
    )
    assert "a remark" in request


@run_on("langgraph")
@pytest.mark.parametrize("workflow", AGENTS["langgraph"].workflows)
async def test_langchain_artifact_is_hidden_from_the_model(workflow, agent, model, world, sagas) -> None:
    world.plan["return a"] = [("saved", [PRIVATE, Label()])]
    model.answers = [calls(("hand_back_pair", {"world": world.name, "name": "a"})), GIVE_UP]
    await sagas.report(await sagas.start(workflow.run, Goal()))
    assert (model.heard(1), world.was_made("a"), world.things) == (["saved"], True, {})
