"""Decides whose changes an undo since a checkpoint or time covers: those of one client."""

from collections.abc import Collection, Iterable
from datetime import UTC, datetime
from pathlib import Path

from rescind._durations import parse_time
from rescind.mcp._records import (
    UpstreamFolder,
    format_time_marker,
    get_session,
    list_upstream_ids,
)
from rescind.mcp._responses import shorten
from rescind.mcp._selection import UndoRejected, UndoRequest
from rescind.mcp._windows import assign_clients

_MAX_LISTED_NAMES = 20


class ClientIndex:
    """The sessions, IDs and checkpoints of all upstreams in a private folder, as of now."""

    def __init__(self, directory: Path) -> None:
        self._folders = {
            name: UpstreamFolder(directory, name) for name in sorted(list_upstream_ids(directory))
        }
        self._sessions = {name: folder.list_sessions() for name, folder in self._folders.items()}
        self._records = {
            session: record for each in self._sessions.values() for session, record in each.items()
        }
        self._clients = assign_clients(self._sessions)
        self._issued = {mark: name for name, folder in self._folders.items() for mark in folder.list_ids()}

    def get_client(self, session: str) -> str:
        """Return a session's client. A session for which none is recorded is a client of its own."""
        return self._clients.get(session, session)

    def list_checkpoints(self, clients: Collection[str], upstream: str | None = None) -> dict[str, str]:
        """Return the named checkpoints of the clients, newest first, and then the other names of `upstream`."""
        named = self._read_checkpoints()
        own = [mark for mark in named if self._get_client(mark) in clients]
        found = dict[str, str]()
        for mark in (*own, *(mark for mark in named if upstream and self._issued.get(mark) == upstream)):
            found.setdefault(named[mark], mark)
        return found

    def select_changes(
        self, ids: Iterable[str], *, client: str | None = None, upstream: str | None = None
    ) -> UndoRequest:
        """Select changes by ID. A chat, which has a `client` and an `upstream`, reaches only that client's servers."""
        reachable = self._list_upstreams([client]) if client else self._folders
        changes = dict[str, str]()
        for name in ids:
            owner = self._issued.get(name)
            if (owner := owner if owner in reachable else upstream) is None:
                raise UndoRejected(
                    f"{shorten(name, 100)!r} is not an MCP change. Use an ID from `rescind list`"
                )
            changes[name] = owner
        return UndoRequest([self._folders[name] for name in sorted(set(changes.values()))], changes)

    def select_for_session(self, since: str, session: str, upstream: str) -> UndoRequest:
        """Select the changes of a chat's client. Another client's checkpoint selects only those of this session."""
        client = self.get_client(session)
        marker = self._resolve(since, self.list_checkpoints([client], upstream))
        author = get_session(marker)
        if author in self._clients and self._clients[author] != client:
            own = self._select_since(marker, [client])
            others = [folder for folder in (*own.folders, *own.listed) if folder.upstream_id != upstream]
            return UndoRequest(
                [self._folders[upstream]], since=marker, sessions=frozenset([session]), listed=others
            )
        return self._select_since(marker, [client, author] if author else [client])

    def select_for_terminal(self, since: str, clients: Collection[str], cwd: Path) -> UndoRequest:
        """Select the changes of the given clients, or else of the only client that `since` and `cwd` leave."""
        known = {self._get_client(mark) for mark in self._issued}
        if unknown := [name for name in clients if name not in known]:
            raise UndoRejected(f"the client {unknown[0]!r} has made no changes. {self._offer_clients(known)}")
        named = self._read_checkpoints()
        marker = self._resolve(since, self.list_checkpoints(clients or known))
        if clients:
            return self._select_since(marker, clients)
        if since in self._issued and since not in named.values():
            return self._select_since(marker, [self._get_client(marker)])
        marks = [mark for mark, name in named.items() if name == since] or [
            mark for mark in self._issued if mark > marker
        ]
        candidates = {self._get_client(mark) for mark in marks}
        projects = {self._clients[session]: record.project for session, record in self._records.items()}
        containing = [
            project for client, project in projects.items() if client in known and _contains(project, cwd)
        ]
        project = max(containing, key=len, default=None)
        chosen = {client for client in candidates if project and projects.get(client) == project}
        if len(chosen) == 1:
            return self._select_since(self._resolve(since, self.list_checkpoints(chosen)), chosen)
        if not candidates:
            return self._select_since(marker, ())
        problem = "several clients match" if chosen else "only clients of other directories match"
        raise UndoRejected(f"{problem}. {self._offer_clients(candidates)}")

    def _select_since(self, marker: str, clients: Collection[str]) -> UndoRequest:
        """A server on which nothing has happened since is left out, so that the undo does not wait for it."""
        marks = [mark for mark in self._issued if mark > marker]
        upstreams = self._list_upstreams(clients) & {self._issued[mark] for mark in marks}
        sessions = {session for session, client in self._clients.items() if client in clients}
        places = {session: (record.name, record.project) for session, record in self._records.items()}
        own = {places[session] for session in sessions}
        # The user may take these for the same client.
        similar = {self._issued[mark] for mark in marks if places.get(get_session(mark)) in own}
        return UndoRequest(
            [self._folders[name] for name in sorted(upstreams)],
            since=marker,
            sessions=frozenset([*sessions, *clients]),
            listed=[self._folders[name] for name in sorted(similar - upstreams)],
            clients=self._describe_clients(clients),
        )

    def _resolve(self, since: str, named: dict[str, str]) -> str:
        if since in named:
            return named[since]
        if since in self._issued:
            return since
        try:
            moment = parse_time(since)
        except ValueError:
            moment = None
        if moment is None:
            raise UndoRejected(
                f"{shorten(since, 100)!r} is neither a checkpoint nor an age such as 30m or a time such as "
                f"2026-01-31T14:00. Named checkpoints: {', '.join(list(named)[:_MAX_LISTED_NAMES]) or 'none'}"
            )
        if moment > datetime.now(UTC):
            raise UndoRejected(
                f"{moment.isoformat()} is in the future. Add the offset if you meant local time"
            )
        return format_time_marker(moment)

    def _read_checkpoints(self) -> dict[str, str]:
        named = (item for folder in self._folders.values() for item in folder.list_checkpoints().items())
        return dict(sorted(((mark, name) for name, marks in named for mark in marks), reverse=True))

    def _get_client(self, mark: str) -> str:
        return self.get_client(get_session(mark))

    def _list_upstreams(self, clients: Collection[str]) -> set[str]:
        served = {
            name for name, each in self._sessions.items() if any(self._clients[s] in clients for s in each)
        }
        return served | {name for mark, name in self._issued.items() if get_session(mark) in clients}

    def _describe_clients(self, ids: Collection[str]) -> list[str]:
        places = {self._clients[session]: f" (in {each.project})" for session, each in self._records.items()}
        return [f"{name}{places.get(name, '')}" for name in sorted(ids)]

    def _offer_clients(self, ids: Collection[str]) -> str:
        return f"Choose with --client: {', '.join(self._describe_clients(ids)) or 'there are none'}"


def _contains(project: str, cwd: Path) -> bool:
    """Desktop programs start their servers in the root or home folder, whatever they work on."""
    return cwd == Path(project) or (cwd.is_relative_to(project) and not Path.home().is_relative_to(project))
