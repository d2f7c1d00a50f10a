"""The functions that declarations add to JMESPath."""

import hashlib
import json
import os
import unicodedata
from pathlib import Path, PurePath
from typing import Any

from jmespath.functions import Functions, signature

_ARRAY: Any = {"types": ["array"]}
_OBJECTS: Any = {"types": ["array-object"]}
_STRINGS: Any = {"types": ["array-string"]}
_STRING: Any = {"types": ["string"]}


def to_canonical_json(value: object) -> str:
    """Serialize a JSON value so that equal values give equal text."""
    return json.dumps(value, sort_keys=True, separators=(",", ":"))


def hash_text(text: str) -> str:
    """Return the SHA-256 digest of the text in UTF-8."""
    return hashlib.sha256(text.encode(errors="surrogatepass")).hexdigest()


def _split_folded(path: str) -> tuple[str, ...]:
    """Split a path. Some file systems ignore case and Unicode normalization."""
    return tuple(unicodedata.normalize("NFC", path).casefold().rstrip("/").split("/"))


def _list_prefixes(parts: tuple[str, ...]) -> list[tuple[str, ...]]:
    return [parts[: length + 1] for length in range(len(parts))]


class DeclarationFunctions(Functions):
    """JMESPath registers each `_func_NAME` method as `NAME`."""

    @signature(_ARRAY, _ARRAY)
    def _func_minus(self, items: list[Any], removed: list[Any]) -> list[Any]:
        keys = set(map(to_canonical_json, removed))
        return [item for item in items if to_canonical_json(item) not in keys]

    @signature(_ARRAY, _ARRAY)
    def _func_intersect(self, items: list[Any], kept: list[Any]) -> list[Any]:
        keys = set(map(to_canonical_json, kept))
        return [item for item in items if to_canonical_json(item) in keys]

    @signature(_ARRAY, _ARRAY)
    def _func_same_items(self, first: list[Any], second: list[Any]) -> bool:
        return set(map(to_canonical_json, first)) == set(map(to_canonical_json, second))

    @signature(_ARRAY)
    def _func_unique(self, items: list[Any]) -> list[Any]:
        return list({to_canonical_json(item): item for item in items}.values())

    @signature(_OBJECTS, _STRINGS, _ARRAY)
    def _func_matching(self, items: list[Any], fields: list[str], values: list[Any]) -> list[Any]:
        """A JMESPath filter cannot refer to anything outside the item."""
        keys = set(map(to_canonical_json, values))
        return [item for item in items if any(to_canonical_json(item.get(name)) in keys for name in fields)]

    @signature(_OBJECTS, _STRING)
    def _func_unnest(self, items: list[Any], field: str) -> list[Any]:
        return [item | {field: member} for item in items for member in item.get(field) or ()]

    @signature(_STRING, _STRING)
    def _func_split(self, text: str, separator: str) -> list[str]:
        return [part for part in text.split(separator or None) if part]

    @signature(_STRING)
    def _func_sha256(self, text: str) -> str:
        return hash_text(text)

    @signature(_STRING, {"types": ["array-array"]})
    def _func_apply_edits(self, text: str, edits: list[list[str]]) -> str | None:
        text = text.replace("\r\n", "\n")
        for edit in edits:
            old, new = (part.replace("\r\n", "\n") for part in edit)
            if old not in text:
                return None
            text = text.replace(old, new, 1)
        return text

    @signature(_STRING, _STRINGS)
    def _func_absolute_path(self, path: str, roots: list[str]) -> str:
        if path == "~" or path.startswith("~/"):
            path = f"{Path.home()}{path[1:]}"
        joined = (os.path.normpath(PurePath(root, path)) for root in roots or ["/"])
        candidates = [f"/{candidate.lstrip('/')}" for candidate in joined]  # normpath keeps two slashes
        inside = (item for item in candidates if any(map(PurePath(item).is_relative_to, roots)))
        return next(inside, candidates[0])

    @signature(_STRINGS, _STRINGS)
    def _func_overlapping(self, paths: list[str], others: list[str]) -> list[str]:
        leaves = set(map(_split_folded, others))
        levels = {prefix for leaf in leaves for prefix in _list_prefixes(leaf)}
        return [
            path
            for path, parts in zip(paths, map(_split_folded, paths), strict=True)
            if parts in levels or not leaves.isdisjoint(_list_prefixes(parts))
        ]

    @signature(_STRING, _STRINGS)
    def _func_ancestors(self, path: str, roots: list[str]) -> list[str]:
        levels = [*reversed(PurePath(path).parents), PurePath(path)]
        return [str(level) for level in levels if any(PurePath(root) in level.parents for root in roots)]
