"""Snapshots of git refs and chat messages."""

import json
import shutil
import subprocess
from collections.abc import Mapping
from typing import Any

from pydantic import BaseModel, ConfigDict

from rescind_dev.errors import StandInError
from rescind_dev.http import ask


class ChatMessage(BaseModel):
    """A received chat message."""

    model_config = ConfigDict(frozen=True)
    hook: str
    body: dict[str, Any]

    @property
    def text(self) -> str:
        """The message text, or the whole body if it has none."""
        return str(self.body.get("text", self.body))


def read_git_refs(remote: str, environment: Mapping[str, str]) -> dict[str, str]:
    """Map each ref of the remote to its object ID, and HEAD to its symbolic target."""
    program = shutil.which("git", path=environment.get("PATH"))
    if program is None:
        raise StandInError("git is missing, so the repository cannot be read. Install git.")
    command = [program, "ls-remote", "--symref", remote]
    process = subprocess.run(  # noqa: S603 - git, found above
        command, env=dict(environment), capture_output=True, text=True, timeout=60, check=False
    )
    if process.returncode:
        raise StandInError(f"git cannot read {remote}; nothing was changed. Output: {process.stderr.strip()}")
    refs: dict[str, str] = {}
    for line in process.stdout.splitlines():
        target, _, name = line.partition("\t")
        if target.startswith("ref: ") or name != "HEAD":
            refs[name] = target
    return refs


def read_chat_messages(environment: Mapping[str, str]) -> list[ChatMessage]:
    """Return all chat messages, oldest first. Raise `StandInError` if a server does not respond."""
    hooks: dict[str, str] = json.loads(environment["RESCIND_CHAT_WEBHOOKS"])
    servers = sorted({address.rpartition("/hook/")[0] for address in hooks.values()})
    received: list[ChatMessage] = []
    for server in servers:
        records = ask(f"{server}/messages")
        if records is None:
            raise StandInError(
                f"Cannot list the chat messages at {server}. Check that it is the fake service."
            )
        received += [ChatMessage(hook=record["hook"], body=record["body"]) for record in records]
    return received
