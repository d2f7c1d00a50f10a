"""Snapshots of external state, read with each provider's own client and compared by value."""

from embedded.world._diff import difference
from embedded.world._listing import listing
from embedded.world._snapshot import World, snapshot

__all__ = ["World", "difference", "listing", "snapshot"]
