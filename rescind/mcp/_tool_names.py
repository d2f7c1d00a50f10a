"""Chooses the names under which a proxy lists its own tools. Some clients reject a name that two servers use."""

import fcntl
import os
import re
from collections.abc import Iterable
from contextlib import ExitStack, suppress

from rescind import RescindError
from rescind.mcp._backend import ensure_private_directory
from rescind.mcp._records import compute_digest
from rescind.mcp._responses import JsonObject
from rescind.mcp._write_lock import Roster

_MAX_LABEL_CHARS = 20
"""Model providers allow 64 characters, of which a client may use some for the server's name."""


class ToolNames:
    """The names of one proxy's own tools. A call may always use the plain name.

    Args:
        definitions: The tools, under their plain names.
        label: The prefix that the user chose. Without it, one is generated only if the plain names are taken.
    """

    def __init__(self, definitions: Iterable[JsonObject], label: str | None) -> None:
        self._definitions = {definition["name"]: definition for definition in definitions}
        self._prefix = _format_prefix(label) if label else None
        self._claim = ExitStack()

    def list_definitions(self, upstream_id: str) -> list[JsonObject]:
        """Return the tools as the client sees them."""
        prefix = self._choose_prefix(upstream_id)
        plain = re.compile("|".join(self._definitions))
        return [
            tool | {"name": prefix + name, "description": plain.sub(rf"{prefix}\g<0>", tool["description"])}
            for name, tool in self._definitions.items()
        ]

    def find_plain_name(self, name: str, upstream_id: str) -> str | None:
        """Return which of the proxy's own tools a name means, if any."""
        plain = name.removeprefix(self._choose_prefix(upstream_id))
        return next((known for known in (name, plain) if known in self._definitions), None)

    def close(self) -> None:
        """Leave the plain names to the client's next proxy."""
        self._claim.close()

    def _choose_prefix(self, upstream_id: str) -> str:
        if self._prefix is None:
            self._prefix = ""
            with suppress(RescindError, OSError):  # a write reports why the folder is unusable
                if not self._claim_plain_names(upstream_id):
                    label, _, digest = upstream_id.rpartition("-")
                    self._prefix = _format_prefix(f"{label[: _MAX_LABEL_CHARS - 5]}-{digest[:4]}")
        return self._prefix

    def _claim_plain_names(self, upstream_id: str) -> bool:
        """Return False if the same client process has started a proxy of another server that lists them."""
        locks = ensure_private_directory() / "locks"
        locks.mkdir(mode=0o700, exist_ok=True)
        holders = Roster(locks / "tool-names")
        client = str(os.getppid())
        with (locks / "tool-names.lock").open("a") as turn:
            fcntl.flock(turn, fcntl.LOCK_EX)
            entries = (name.split(".") for name in holders.list_names())
            if any(parent == client and server != upstream_id for parent, server, _ in entries):
                return False
            self._claim.enter_context(holders.add(f"{client}.{upstream_id}.{os.getpid()}"))
        return True


def _format_prefix(label: str) -> str:
    safe = re.sub(r"[^A-Za-z0-9_-]", "_", label)[:_MAX_LABEL_CHARS]
    return f"{label}_" if safe == label else f"{safe[: _MAX_LABEL_CHARS - 5]}-{compute_digest(label)[:4]}_"
