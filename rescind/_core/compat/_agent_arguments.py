"""How a run without `Patch.AGENT_STATE` turns a model's arguments into a request. Delete it together with that patch.

Such a run's pending approvals are bound to the request that these rules produce.
"""

from collections.abc import Callable, Mapping
from typing import Any

from pydantic import JsonValue


def drop_top_level_nulls(
    arguments: Mapping[str, JsonValue], fields: Mapping[str, Any], is_nullable: Callable[[Any, Any], bool]
) -> dict[str, JsonValue]:
    """Let a null select the default of a top-level field, but not that of a nested one.

    The caller passes `is_nullable`, because the core cannot import the plans layer.
    """
    return {
        name: value
        for name, value in arguments.items()
        if value is not None or name not in fields or is_nullable(fields[name], {})
    }
