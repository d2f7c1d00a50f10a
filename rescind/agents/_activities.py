"""The activity that redacts tool output before a model sees it.

This cannot happen in the workflow, because only the worker knows its secrets.
"""

from collections.abc import Callable
from typing import Any

from pydantic import JsonValue
from temporalio import activity

from rescind._core.contract._redaction import redact_secrets
from rescind.agents._payloads import REDACT_ACTIVITY, RedactToolOutputInput
from rescind.plans._payloads import truncate_error, truncate_result


def create_activities(_runtime: object) -> list[Callable[..., Any]]:
    """Return the activities that agent workflows need."""

    @activity.defn(name=REDACT_ACTIVITY)
    async def redact(params: RedactToolOutputInput) -> JsonValue:
        redacted = redact_secrets(params.said)  # before truncating, which could leave half of a secret
        if isinstance(redacted, str):
            return truncate_error(redacted, params.longest)
        return truncate_result(redacted, params.longest)

    return [redact]
