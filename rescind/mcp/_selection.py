"""Finds the changes that an undo was asked for in the ledger."""

from collections.abc import AsyncGenerator, Mapping, Sequence
from dataclasses import dataclass, field

from rescind._core.ledger._views import EffectView
from rescind.history import MAX_CHANGES, Change, HistoryQuery, fetch_changes
from rescind.ledger import Ledger
from rescind.mcp._records import UpstreamFolder, format_workflow_prefix, get_session

FINISHED_STATES = ("undone", "no effect")


class UndoRejected(Exception):
    """An undo did not begin."""

    def __init__(self, reason: str) -> None:
        super().__init__(f"Nothing was undone: {reason}.")


@dataclass(frozen=True)
class UndoRequest:
    """Either the given `changes`, or the changes of `sessions` after `since`.

    Attributes:
        folders: The upstreams to search.
        changes: The upstream of each change ID.
        since: A checkpoint, a change ID or a time marker.
        sessions: The sessions whose changes are selected.
        listed: Further upstreams, whose changes after `since` are only reported as kept.
        clients: Describes the chosen clients.
    """

    folders: Sequence[UpstreamFolder]
    changes: Mapping[str, str] = field(default_factory=dict[str, str])
    since: str | None = None
    sessions: frozenset[str] = frozenset()
    listed: Sequence[UpstreamFolder] = ()
    clients: Sequence[str] = ()


@dataclass
class Selection:
    """The result of an `UndoRequest`.

    Attributes:
        changes: The selected changes with their upstreams.
        others: The outstanding changes of the same period that were not selected.
        waiting: The changes of that period that wait for approval.
        elsewhere: The upstreams on which the sessions wrote in that period, but with another backend.
        has_own_changes: Whether the sessions made any change in that period, even one that is undone.
    """

    changes: list[tuple[str, Change]] = field(default_factory=list[tuple[str, Change]])
    others: list[Change] = field(default_factory=list[Change])
    waiting: list[str] = field(default_factory=list[str])
    elsewhere: set[str] = field(default_factory=set[str])
    has_own_changes: bool = False


async def select_changes(
    ledger: Ledger, ledger_dsn: str, namespace_id: str, request: UndoRequest
) -> Selection:
    """Return the selection, newest first. Raise `UndoRejected` if a change is unknown or was purged."""
    selection = Selection()
    for folder in (*request.folders, *request.listed):
        if request.since is None:
            await _add_listed(selection, ledger, namespace_id, folder.upstream_id, request)
        else:
            found = await _add_since(selection, ledger, namespace_id, folder, request)
            # One ledger can have several DSNs, so a session whose changes were found is not elsewhere.
            writers = {get_session(name) for name in folder.list_write_ids() if name > request.since}
            missing = (writers & request.sessions) - found
            backends = folder.list_backends()
            if any(
                not backends[name].matches(namespace_id, ledger_dsn) for name in missing & backends.keys()
            ):
                selection.elsewhere.add(folder.upstream_id)
    selection.changes.sort(key=lambda item: item[1].id, reverse=True)
    return selection


async def _add_listed(
    selection: Selection, ledger: Ledger, namespace_id: str, upstream: str, request: UndoRequest
) -> None:
    wanted = [name for name, owner in request.changes.items() if owner == upstream]
    found = await fetch_changes_by_id(ledger, namespace_id, upstream, wanted)
    if unknown := [name for name in wanted if name not in found]:
        raise UndoRejected(
            f"these changes are unknown, have not run or were purged: {', '.join(unknown)}. Use IDs from the history"
        )
    selection.changes += [(upstream, change) for change in found.values()]
    selection.has_own_changes = True
    # The ledger names only the newest conflict, which may be a selected change that hides one of these.
    query = HistoryQuery(prefix=format_workflow_prefix(upstream), since=min(wanted), before=max(wanted))
    async for change in _list_changes(ledger, namespace_id, query):
        if change.id not in found and change.state not in FINISHED_STATES:
            selection.others.append(change)


async def _add_since(
    selection: Selection, ledger: Ledger, namespace_id: str, folder: UpstreamFolder, request: UndoRequest
) -> set[str]:
    """Return the sessions of the changes that the ledger has."""
    prefix = format_workflow_prefix(folder.upstream_id)
    since = request.since or ""
    seen = set[str]()
    async for change in _list_changes(ledger, namespace_id, HistoryQuery(prefix=prefix, since=since)):
        seen.add(change.id)
        is_selected = get_session(change.id) in request.sessions
        selection.has_own_changes |= is_selected
        if change.state in FINISHED_STATES:
            continue
        if is_selected:
            selection.changes.append((folder.upstream_id, change))
        else:
            selection.others.append(change)
    # An ID that the history lacks is a checkpoint, a write without a step, or a purged change.
    for name in reversed(folder.list_ids()):
        if name > since and name not in seen and get_session(name) in request.sessions:
            purged = await ledger.find_purged(prefix + name, namespace_id)
            if purged and purged.has_effects:
                raise UndoRejected(
                    f"change {name} was purged, so it cannot be undone. For the newer changes, undo since {name}"
                )
    for approval in await ledger.gates(f"{namespace_id}/{prefix}", MAX_CHANGES):
        if (name := approval.saga.removeprefix(f"{namespace_id}/{prefix}").partition("/")[0]) > since:
            selection.waiting.append(name)
    return {get_session(name) for name in seen}


async def _list_changes(ledger: Ledger, namespace_id: str, query: HistoryQuery) -> AsyncGenerator[Change]:
    query = query.model_copy(update={"limit": MAX_CHANGES})
    while True:
        page = await fetch_changes(ledger, namespace_id, query)
        for change in page.changes:
            yield change
        if not page.has_more:
            return
        query = query.model_copy(update={"before": page.changes[-1].id})


async def fetch_changes_by_id(
    ledger: Ledger, namespace_id: str, upstream: str, ids: Sequence[str]
) -> dict[str, Change]:
    """Return those of the changes that the ledger has."""
    found = dict[str, Change]()
    prefix = format_workflow_prefix(upstream)
    for start in range(0, len(ids), MAX_CHANGES):
        query = HistoryQuery(
            prefix=prefix, changes=tuple(ids[start : start + MAX_CHANGES]), limit=MAX_CHANGES
        )
        found |= {change.id: change for change in (await fetch_changes(ledger, namespace_id, query)).changes}
    return found


async def fetch_effect(ledger: Ledger, namespace_id: str, change: Change) -> EffectView | None:
    """Return the step of a change with its before-image, or None if it was purged."""
    view = await ledger.show(f"{namespace_id}/{change.report.saga}")
    return view.effects[-1] if view and view.effects else None
