"""Finds the settings that a container's replacement would lose, by comparing what the engine reports of the two.

The replacement is created but not started, so the engine has filled in its own defaults. No list of dangerous options
is needed, and a setting that a later engine adds is covered too.
"""

import json
from collections.abc import Iterator, Mapping
from typing import Any, cast

_CHOSEN_BY_REQUEST = ("Image", "Cmd", "Env", "NetworkMode")

_OF_THE_CLIENT = ("AttachStdin", "AttachStdout", "AttachStderr", "StdinOnce", "ConsoleSize", "CreateCommand")
"""These record how the container was started, and not how it runs."""

_NO_RESTART = {"Name": "no", "MaximumRetryCount": 0}


def find_lost_settings(
    old: Mapping[str, Any], old_image: Mapping[str, Any], new: Mapping[str, Any]
) -> list[str]:
    """Return the names of the old container's settings that the new one lacks. Each argument is an inspection.

    What the old container has from its image is not lost, because the new image replaces it.
    """
    old = _without_own_id(old)
    new = _without_own_id(new)
    lost = list(_iter_differences(old["HostConfig"], new["HostConfig"]))
    from_image: Mapping[str, Any] = old_image.get("Config") or {}
    own: dict[str, Any] = {
        name: _subtract(value, from_image.get(name)) for name, value in old["Config"].items()
    }
    labels: Mapping[str, str] = own.get("Labels") or {}
    own["Labels"] = {name: value for name, value in labels.items() if not name.startswith("rescind.")}
    own.pop(
        "MacAddress", None
    )  # some engines report the generated one, and two running containers cannot share it
    if old["HostConfig"].get("NetworkMode") == "host":  # which also supplies the host name
        own.pop("Hostname", None)
    lost += _iter_differences(own, new["Config"])
    networks = list(old["NetworkSettings"].get("Networks") or ())
    if len(networks) > 1:  # the request chooses one
        lost.append(f"the networks {' and '.join(networks)}")
    return lost


def _without_own_id(inspection: Mapping[str, Any]) -> dict[str, Any]:
    """Blank the container's ID, from which the engine derives its host name and some paths."""
    text = json.dumps(inspection)
    for own_id in (inspection["Id"], inspection["Id"][:12]):
        text = text.replace(own_id, "ID")
    return cast("dict[str, Any]", json.loads(text))


def _subtract(value: object, inherited: object) -> object:
    """Return what a container's setting adds to its image's."""
    added = None if value == inherited else value
    if isinstance(value, dict) and isinstance(inherited, dict):
        members = cast("dict[str, object]", value).items()
        return {name: item for name, item in members if (name, item) not in inherited.items()}
    return added


def _iter_differences(old: Mapping[str, Any], new: Mapping[str, Any]) -> Iterator[str]:
    for name, value in old.items():
        is_exempt = name in _CHOSEN_BY_REQUEST or name in _OF_THE_CLIENT or value == _NO_RESTART
        if not (is_exempt or _is_kept(value, new.get(name))):
            yield name


def _is_kept(old: object, new: object) -> bool:
    """Return whether the new value includes the old one. A later engine may add to a default list."""
    if not old or old == new:
        return True
    if isinstance(old, dict) and isinstance(new, dict):
        members = cast("dict[str, object]", new)
        return all(_is_kept(item, members.get(name)) for name, item in cast("dict[str, object]", old).items())
    if isinstance(old, list) and isinstance(new, list):
        return all(item in new for item in cast("list[object]", old))
    return False
