"""Lets one declaration serve both the current code and a release up to 0.11.0. The benchmarks use it too."""

import inspect
from typing import Any

from rescind import undoable

_ARE_REQUIRED = "creates" in inspect.signature(undoable).parameters


def new_keywords(**keywords: bool) -> dict[str, Any]:
    """Return the keywords that an author adds on upgrading, or none of them on an older release.

    That release therefore begins its steps as it always did, also if it knows a keyword such as `idempotent`.
    """
    return keywords if _ARE_REQUIRED else {}
