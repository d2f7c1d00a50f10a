"""Where the ledger is, and Temporal, when a program does not say: in the environment, or running for its folder."""

from __future__ import annotations

import os
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from rescind_dev import Description


def servers_here() -> Description | None:
    """Let this process use the servers of `rescind dev`, unless its environment names others; None if none run."""
    try:
        from rescind_dev.found import use_here  # noqa: PLC0415  (only who has the extra `dev` can)
    except ImportError:
        return None
    return use_here()


def ledger_here() -> str:
    """The ledger's connection string; empty where nobody says, which a worker then refuses to start with."""
    servers_here()
    return os.environ.get("RESCIND_LEDGER_DSN", "")
