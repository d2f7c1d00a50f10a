"""The activity that redacts tool output before a model sees it."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from pydantic import JsonValue
from temporalio import activity

from rescind.agents._messages import REDACT_ACTIVITY, RedactInput
from rescind.plans._messages import truncate_error, truncate_result
from rescind.plans._redaction import redact_secrets


def agent_activities() -> list[Callable[..., Any]]:
    """Return the activities that agent workflows need."""

    @activity.defn(name=REDACT_ACTIVITY)
    async def redact(params: RedactInput) -> JsonValue:
        redacted = redact_secrets(params.said)  # before truncating, which could leave half of a secret
        if isinstance(redacted, str):
            return truncate_error(redacted, params.longest)
        return truncate_result(redacted, params.longest)

    return [redact]
