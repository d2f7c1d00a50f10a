"""The activity that redacts tool output before a model sees it."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from pydantic import JsonValue
from temporalio import activity

from rescind.agents._messages import WITHOUT_SECRETS, Said
from rescind.plans._messages import cut, told_error
from rescind.plans._redaction import without_secrets


def agent_activities() -> list[Callable[..., Any]]:
    """Return the activities that agent workflows need."""

    @activity.defn(name=WITHOUT_SECRETS)
    async def redact(params: Said) -> JsonValue:
        redacted = without_secrets(params.said)  # before truncating, which could leave half of a secret
        return (
            told_error(redacted, params.longest)
            if isinstance(redacted, str)
            else cut(redacted, params.longest)
        )

    return [redact]
