"""Compare a release's snapshot with the current code. Additions pass; removals and changes do not.

A snapshot is nested JSON. A dictionary may gain optional entries, and a list may gain items. A payload's field is
described as `required`, `field` or `field = DEFAULT`, and an entry that only has to exist as `value`.
"""

import json
from pathlib import Path
from typing import Any

FOLDER = Path(__file__).parent


def parse_version(version: str) -> tuple[int, ...]:
    """Return a value that sorts 0.10.0 after 0.9.0."""
    return tuple(int(part) for part in version.split("."))


def list_releases(sample: str) -> list[str]:
    """Return the versions whose folders have a file with this name, oldest first."""
    versions = [path.parent.name for path in FOLDER.glob(f"*/{sample}")]
    assert versions, f"no release has {sample}"
    return sorted(versions, key=parse_version)


def load_snapshot(name: str) -> dict[str, Any]:
    """Return the snapshot at a path relative to this folder."""
    return json.loads((FOLDER / name).read_bytes())


def format_json(value: Any, indent: str = "") -> str:
    """Return JSON in which each small dictionary takes one line."""
    if len(line := json.dumps(value)) <= 400 or not isinstance(value, dict):
        return line
    entries = (
        f"{indent} {json.dumps(key)}: {format_json(item, indent + ' ')}" for key, item in value.items()
    )
    return "{\n" + ",\n".join(entries) + f"\n{indent}}}"


def find_breaks(old: Any, new: Any, path: str = "") -> list[str]:
    """Return one message for each incompatible difference."""
    if not (isinstance(old, dict) and isinstance(new, dict)):
        return [] if _is_compatible(old, new) else [f"{path} was {old!r} and is {new!r}"]
    breaks = []
    for name, entry in old.items():
        breaks += (
            find_breaks(entry, new[name], f"{path}/{name}") if name in new else [f"{path}/{name} is gone"]
        )
    breaks += [
        f"{path}/{name} is now required" for name in new if name not in old and new[name] == "required"
    ]
    return breaks


def _is_compatible(old: Any, new: Any) -> bool:
    if old in (new, "value"):
        return True
    if isinstance(old, list) and isinstance(new, list):
        remaining = iter(new)
        return all(item in remaining for item in old)
    if not (isinstance(old, str) and isinstance(new, str)):
        return False
    if old == "required":
        return new.startswith("field")
    return new.startswith(f"{old} = ")
