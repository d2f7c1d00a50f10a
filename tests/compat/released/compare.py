"""Compare a release's snapshot with the current code. Additions pass; removals and changes do not.

A snapshot is nested JSON. A dictionary may gain optional entries, and a list may gain items. A string that describes
a parameter, field or option starts with how it is passed and may end with ` = DEFAULT`.
"""

import json
from pathlib import Path
from typing import Any

FOLDER = Path(__file__).parent

_REQUIRED = ("required", "POSITIONAL_ONLY", "POSITIONAL_OR_KEYWORD", "KEYWORD_ONLY")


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
    old, new = _without_variadic_names(old), _without_variadic_names(new)
    new = _without_parameter_aliases(old, new)
    breaks = []
    for name, entry in old.items():
        breaks += (
            find_breaks(entry, new[name], f"{path}/{name}") if name in new else [f"{path}/{name} is gone"]
        )
    breaks += [f"{path}/{name} is now required" for name in new if name not in old and new[name] in _REQUIRED]
    before, after = _positional(old), _positional(new)
    if after[: len(before)] != before:
        breaks.append(f"{path} takes {after} instead of {before}")
    return breaks


def _is_compatible(old: Any, new: Any) -> bool:
    if old == new or old in ("value", "attribute"):  # These two only have to exist.
        return True
    if isinstance(old, list) and isinstance(new, list):
        remaining = iter(new)
        return all(item in remaining for item in old)
    if not (isinstance(old, str) and isinstance(new, str)):
        return False
    if old == "required":
        return new.startswith(("optional", "field"))
    return new.startswith((f"{old} optional", f"{old} = "))


def _positional(entries: dict[str, Any]) -> list[str]:
    return [
        name for name, entry in entries.items() if isinstance(entry, str) and entry.startswith("POSITIONAL")
    ]


def _without_variadic_names(entries: dict[str, Any]) -> dict[str, Any]:
    """Key `*args` and `**kwargs` by their kind, because callers cannot use their names."""
    return {
        entry if entry in ("VAR_POSITIONAL", "VAR_KEYWORD") else name: entry
        for name, entry in entries.items()
    }


def _without_parameter_aliases(old: dict[str, Any], new: dict[str, Any]) -> dict[str, Any]:
    """Return the signature as it would be without aliases.

    Either the new name takes the parameter's place and the old name remains as a keyword, or the new name is a keyword
    and both default to None. The second form hides the effective default, so the alias needs a test of its own.
    """
    for name, entry in old.items():
        if new.get(name) in ("KEYWORD_ONLY optional", "KEYWORD_ONLY optional = None") and not _is_compatible(
            entry, new[name]
        ):
            successor = next((key for key in new if key not in old and _is_compatible(entry, new[key])), None)
            if successor:
                new = {name if key == successor else key: value for key, value in new.items() if key != name}
    aliases = [name for name in new if name not in old and new[name] == "KEYWORD_ONLY optional = None"]
    hidden = [
        name
        for name, entry in old.items()
        if entry != new.get(name) == f"{str(entry).partition(' = ')[0]} = None"
    ]
    return new | {name: old[name] for name in hidden[: len(aliases)]}
