"""Reads the resources and the earlier state from a recorded change. It needs no server and no declaration."""

import json
import os
import re
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import Any, TypeAlias, cast

from rescind._core.ledger._views import EffectView

Resource: TypeAlias = tuple[str, ...]
"""The segments of a name. Those of a path on this machine start with an empty one, whichever server recorded it."""


def read_resources(effect: EffectView) -> list[Resource]:
    """Return what a declared write has changed. Other calls record nothing."""
    stored: list[list[str]] = _read_image(effect).get("resources", [])
    return [tuple(name[1:] if name[1:2] == [""] else name) for name in stored]


def read_earlier_state(effect: EffectView) -> dict[str, Any]:
    """Return what a declared write read before its call."""
    return dict(_read_image(effect).get("state", {}))


def _read_image(effect: EffectView) -> dict[str, Any]:
    """A Python tool's before-image can be any value."""
    image = cast("dict[str, Any]", effect.before) if isinstance(effect.before, dict) else {}
    return image if {"reads", "state", "digests"} <= image.keys() else {}


def get_tool_name(effect: EffectView) -> str:
    """Return the name of a change's tool. An undeclared call has the server's name for it in its request."""
    request = cast("dict[str, Any]", effect.request) if isinstance(effect.request, dict) else {}
    return str(request["tool"]) if request.keys() == {"tool", "arguments"} else effect.tool


def parse_paths(names: Iterable[str]) -> list[Resource]:
    """Return the resources for those names that are absolute paths."""
    return [("", *filter(None, name.split("/"))) for name in names if name.startswith("/")]


def list_paths(resources: Iterable[Resource]) -> list[str]:
    """Return those resources that are paths on this machine."""
    return ["/".join(resource) or "/" for resource in resources if resource[:1] == ("",)]


def has_overlap(first: Iterable[Resource], second: list[Resource]) -> bool:
    """Return whether a resource is in both, or contains one of the other's."""
    return any(a[: len(b)] == b[: len(a)] for a in first for b in second)


def save_state(folder: Path, state: Mapping[str, Any]) -> list[Path]:
    """Write each value that is present to a new file, text as it is and anything else as JSON. Never overwrites."""
    folder.mkdir(mode=0o700, parents=True, exist_ok=True)
    paths = list[Path]()
    for name, value in state.items():
        if value is None:
            continue
        is_text = isinstance(value, str)
        paths.append(folder / (re.sub(r"\W", "_", name) + ("" if is_text else ".json")))
        with paths[-1].open("xb") as file:
            file.write((value if is_text else json.dumps(value, indent=1)).encode(errors="surrogatepass"))
            file.flush()
            os.fsync(file.fileno())
    for directory in (folder, folder.parent):
        descriptor = os.open(directory, os.O_RDONLY)
        try:
            os.fsync(descriptor)
        finally:
            os.close(descriptor)
    return paths
