"""Responses and tool calls for the scripted model."""

import json
from typing import Any

from openai import AsyncOpenAI

from embedded.scripted_model import Words, calls
from tests.rescind.toy_world import World


def report_outcome(*, success: bool, summary: str) -> Any:
    """Return a response with the structured result, in the form that the request offers."""

    def respond(request: dict[str, Any]) -> Any:
        offered = {tool["function"]["name"] for tool in request["tools"]} & {
            "final_result",
            "AgentOutcome",
            "finish",
        }
        outcome = {"success": success, "summary": summary}
        return calls((offered.pop(), outcome)) if offered else Words(json.dumps(outcome))

    return respond


DONE = report_outcome(success=True, summary="done")
GIVE_UP = calls(("give_up", {"reason": "no"}))
SAVEPOINT = calls(("savepoint", {}))
UNDO_TO = calls(("undo_to", {"savepoint": "savepoint-1"}))
ASKED = AsyncOpenAI(base_url="http://nobody.invalid", api_key="none", max_retries=0)
"""Asks the scripted model, once a test has said where it is."""


def make(world: World, name: str, tool: str = "make_thing") -> tuple[str, dict[str, Any]]:
    """A call as a model writes it."""
    return f"toy-{tool}", {"world": world.name, "name": name, "padding": None}


def set_text(world: World, text: str, name: str = "doc") -> tuple[str, dict[str, Any]]:
    return "toy-set_text", {"world": world.name, "name": name, "padding": text}


def note(world: World) -> tuple[str, dict[str, Any]]:
    return "add_note", {"world": world.name, "text": "hello"}
