"""What a model is sent, and what is made of its answer, without a Temporal server."""

import json
import subprocess
from datetime import date
from typing import Annotated, Any, Literal

import jsonschema
import pytest
from pydantic import BaseModel, Field, TypeAdapter
from temporalio.testing import ActivityEnvironment

from activities.catalogue import TOOLS
from embedded.scripted_model import Http, Words, _build_completion, _build_tool_call
from rescind.agents._functions import build_function_definitions
from rescind.agents._payloads import ConversationTurn, ModelTurnInput, ToolCallResult
from rescind.parsing._aliases import find_aliases
from rescind.planner import PlanRequest, Question, planner_activities
from rescind.planner._llm import build_model_settings
from rescind.planner._prompts import build_response_schema, build_user_prompt
from rescind.plans._call_arguments import replace_maps
from rescind.plans._model_schemas import summarize_request, to_portable_schema

MODEL = "openai-chat:scripted"
NAMES = [tool.name for tool in TOOLS]
DECLINED = {"steps": [], "declined": "no"}
draft_plan, take_turn = planner_activities(TOOLS)

ALIASES = {
    "GIT_REMOTES": ("remote", "git.create_branch", "git.find_branch"),
    "DATABASES": ("database", "postgres.migrate", "postgres.add_column", "postgres.rename_table"),
    "WEBHOOKS": ("webhook", "webhook.post"),
    "CHAT_WEBHOOKS": ("webhook", "chat.notify"),
    "FILE_ROOTS": ("folder", "files.write"),
}


@pytest.fixture(autouse=True)
def aliases(monkeypatch):
    for variable in ALIASES:
        monkeypatch.setenv(f"RESCIND_{variable}", json.dumps({variable.lower(): "/hidden-address"}))


def ask(goal="Do it", tools=NAMES):
    return Question(ask=PlanRequest(goal=goal, model=MODEL, tools=tools))


async def test_plan_request_has_the_date_and_the_aliases_but_no_address(model):
    model.answers, before = [DECLINED] * 2, date.today()
    for tools in (NAMES, ["files.write", "flights.book"]):
        await ActivityEnvironment().run(draft_plan, ask(tools=tools))
    assert model.said(0)["aliases"] == {
        tool: {field: [variable.lower()]} for variable, (field, *tools) in ALIASES.items() for tool in tools
    }
    assert before <= date.fromisoformat(model.said(0)["today"][:10]) <= date.today()
    assert list(model.said(1)["aliases"]) == ["files.write"]
    assert "hidden-address" not in str(model.asked)
    assert len(json.dumps(model.asked[0])) < 23_500  # half of what release 0.8.0 sent


async def test_loop_gets_its_aliases_and_keeps_its_date_past_midnight(model, monkeypatch):
    model.answers, turns = [Words("Hm.")] * 2, []
    functions = build_function_definitions([TOOLS["chat.notify"]])
    for today in ("2030-01-01", "2030-01-02"):
        monkeypatch.setattr("rescind.planner._agent_turn.format_today", today.strip)
        params = ModelTurnInput(goal="Do it", model=MODEL, functions=functions, turns=turns, patience=60)
        result = await ActivityEnvironment().run(take_turn, params)
        turns = [ConversationTurn(said=result.said, heard=[ToolCallResult(words="Go on.")])]
        facts = json.loads(model.asked[-1]["messages"][0]["content"].splitlines()[-1])
        assert facts == {"aliases": {"chat-notify": {"webhook": ["chat_webhooks"]}}, "today": "2030-01-01"}


def test_aliases_follow_the_tools_defaults_and_survive_an_invalid_setting(monkeypatch, tmp_path):
    monkeypatch.chdir(tmp_path)
    for command in ("init --quiet", "remote add upstream /nowhere"):
        subprocess.run(["git", *command.split()], check=True)
    monkeypatch.delenv("RESCIND_GIT_REMOTES")
    monkeypatch.delenv("RESCIND_DATABASES")
    monkeypatch.setenv("PGDATABASE", "shop")
    assert find_aliases(TOOLS["git.create_branch"].request_type) == {"remote": ["upstream"]}
    assert find_aliases(TOOLS["postgres.migrate"].request_type) == {"database": ["default"]}
    monkeypatch.setenv("RESCIND_DATABASES", "{")
    assert find_aliases(TOOLS["postgres.migrate"].request_type) == {}


def test_two_goals_share_all_but_the_end_of_their_prompts():
    prompts = ["".join(build_user_prompt(ask(goal), list(TOOLS))) for goal in "ab"]
    assert prompts[0][:-100] == prompts[1][:-100]


async def test_question_in_prose_is_quoted(model):
    model.answers = [Words(words := "I can book that. " * 30 + "On which day?")]
    (problem,) = (await ActivityEnvironment().run(draft_plan, ask())).problems
    assert words in problem.message


async def test_question_beside_an_empty_plan_is_its_reason(model):
    message = {"content": "Which day?", "tool_calls": [_build_tool_call("1", "propose_plan", {"steps": []})]}
    model.answers = [Http(200, _build_completion(message, "tool_calls").body.decode())]
    assert (await ActivityEnvironment().run(draft_plan, ask())).declined == "Which day?"


def test_client_timeout_does_not_shorten_a_long_patience():
    assert build_model_settings(3_600, is_conversation=True)["timeout"] > 3_600


def require_portable(schema):
    """Allow only keywords that llama.cpp and the providers accept, and no schema without a type."""
    structure = {
        "properties",
        "$defs",
        "items",
        "prefixItems",
        "additionalProperties",
        "required",
        "enum",
        "const",
    }
    typed = {"type", "anyOf", "$ref"}
    assert schema.keys() <= structure | typed | {"description", "default", "minimum", "maximum"}
    assert schema.keys() & typed
    assert schema.get("type") != "array" or "items" in schema
    children = [*schema.get("anyOf", ()), schema.get("items"), schema.get("additionalProperties")]
    for child in (*children, *schema.get("properties", {}).values(), *schema.get("$defs", {}).values()):
        if isinstance(child, dict):
            require_portable(child)


def test_plan_schema_and_every_function_are_portable():
    schema = build_response_schema(NAMES)
    assert "\\" not in schema["properties"]["steps"]["items"]["properties"]["id"].pop("pattern")
    require_portable(schema)
    for function in build_function_definitions(TOOLS, chat=True):
        require_portable(function.parameters)


class Card(BaseModel):
    """Has a field with a keyword's name."""

    kind: Literal["card"] = "card"
    pattern: int = Field(default=5, gt=0, description="In cents.")


class Voucher(BaseModel):
    """The other member of a union."""

    kind: Literal["voucher"]


@pytest.mark.parametrize(
    ("hint", "value", "limit"),
    [
        (Annotated[str, Field(pattern=r"^\w+$", max_length=100_000)], "a", "w+$"),
        (Annotated[list[int], Field(max_length=1_000)], [1], "1000 items"),
        (dict[Annotated[str, Field(pattern="^a")], date], {"a": "2030-01-01"}, "date"),
        (dict[str, Any], {"a": "text", "b": [1, {"c": [[2]]}], "d": None}, ""),
        (dict[Literal["adult", "child"], int], {"adult": 1}, "child"),
        (tuple[int, str], [1, "a"], ""),
        (set[int], [1], "no duplicates"),
        (Annotated[Card | Voucher, Field(discriminator="kind")], {"kind": "card", "pattern": 1}, "above 0"),
        (list[Card] | None, [{"kind": "card"}], "In cents."),
    ],
)
def test_models_schema_accepts_the_value_and_describes_its_limit(hint, value, limit):
    original = TypeAdapter(hint).json_schema()
    require_portable(portable := to_portable_schema(original))
    jsonschema.validate(value, portable)
    assert limit in str(portable)
    assert limit in str(summarize_request(original))


def test_tag_with_a_default_is_required():
    assert to_portable_schema(Card.model_json_schema())["required"] == ["kind"]
    assert summarize_request(Card.model_json_schema())["properties"]["kind"] == "'card'"


def test_untyped_object_is_not_offered_as_a_list_of_entries():
    jsonschema.validate({"a": 1}, replace_maps(to_portable_schema({})))
