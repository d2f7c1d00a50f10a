"""The activity that a worker registers for agents."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from pydantic import JsonValue
from temporalio import activity

from rescind.agents._messages import WITHOUT_SECRETS, Said
from rescind.plans._messages import cut, told_error
from rescind.plans._redaction import without_secrets


def agent_activities() -> list[Callable[..., Any]]:
    """It knows the secrets in the worker's environment."""

    @activity.defn(name=WITHOUT_SECRETS)
    async def clean(answer: Said) -> JsonValue:
        told = without_secrets(answer.said)  # first: of a secret that is cut in two, a half would be told
        return told_error(told, answer.longest) if isinstance(told, str) else cut(told, answer.longest)

    return [clean]
