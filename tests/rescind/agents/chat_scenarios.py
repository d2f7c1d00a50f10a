"""Goals and tool calls for chats, in which each turn is a saga."""

import json
from typing import Any

from embedded.scripted_model import Scripted, calls
from tests.rescind.agents.driver import Goal


def chat(turns: int, **options: Any) -> Goal:
    return Goal(conversations=["turn"] * turns, **options)


def undo(*turns: int, dry_run: bool = False) -> Any:
    return calls(("undo", {"turns": turns, "dry_run": dry_run}))


def read_output(model: Scripted, request: int) -> Any:
    return json.loads(model.heard(request)[0])
