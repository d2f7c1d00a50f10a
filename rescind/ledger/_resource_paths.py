"""Hashes resource names into the paths that the ledger compares. Paths are stored, so the format must not change."""

import contextvars
import hashlib
from collections.abc import Iterable

resource_scope = contextvars.ContextVar("rescind_resource_scope", default="")
"""Separates equal names. Set only by tests whose runs share a ledger but start from fresh external state."""


def hash_text(text: str) -> str:
    """Return 16 hexadecimal digits that stand for the text."""
    return hashlib.sha256(text.encode(errors="surrogatepass")).hexdigest()[:16]


def to_resource_path(namespace_id: str, name: str) -> str:
    """Return the path of a normalized name. A name with a leading slash has the same path in every namespace."""
    path, parent = "", resource_scope.get() + ("" if name.startswith("/") else namespace_id)
    for segment in name.removeprefix("/").split("/"):
        parent = hash_text(f"{parent}/{segment}")
        path += f"{parent}/"
    return path


def index_by_path(saga: str, names: Iterable[str]) -> dict[str, str]:
    """Map the path of each name, in the namespace of the saga's ledger ID, to the name."""
    return {to_resource_path(saga.partition("/")[0], name): name for name in names}
