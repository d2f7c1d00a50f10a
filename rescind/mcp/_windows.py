"""Records which process each session serves, and decides from those records which sessions are one client's.

MCP gives a client no identity. A *window* is one process of a program, with the sessions that it starts in one
directory. Sessions that the records do not connect stay separate clients, so an undo keeps their changes.

A new process continues a closed client if it reports the same name and has that directory and all of its servers. If
two such clients were open together, it continues neither. If a process runs one server twice at once, each of the two
sessions is a separate client.
"""

import fcntl
import time
from collections.abc import Mapping
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from pathlib import Path

from rescind.mcp._records import SessionRecord, UpstreamFolder, list_upstream_ids, make_upstream_id
from rescind.mcp._write_lock import Roster
from rescind_dev.client_process import is_running


def register_session(folder: UpstreamFolder, session: str, name: str, process: str) -> ExitStack:
    """Record a session of the client `name`. It counts as open until the result is closed."""
    project = ""
    registration = ExitStack()
    with suppress(OSError):  # the directory was deleted
        project = str(Path.cwd())
    lock = folder.open_lock("clients.lock").path
    with lock.open("a") as turn:
        fcntl.flock(turn, fcntl.LOCK_EX)  # of two sessions that start together, one must see the other
        similar = [
            (upstream, other, record)
            for upstream in list_upstream_ids(folder.directory)
            for other, record in UpstreamFolder(folder.directory, upstream).list_sessions().items()
            if (record.name, record.project) == (name, project)
        ]
        running = Roster(lock.with_suffix(""))
        twins = [
            other
            for upstream, other, record in similar
            if (upstream, record.process) == (folder.upstream_id, process) and other in running
        ]
        beside = sorted(filter(is_running, {record.process for _, _, record in similar} - {process}))
        registration.enter_context(running.add(session))
        folder.save_session(
            session,
            SessionRecord(
                name=name, project=project, process=process, opened=time.time(), beside=beside, twins=twins
            ),
        )
    return registration


@dataclass
class _Client:
    id: str
    sessions: set[str]
    servers: set[str]
    processes: set[str]
    beside: set[str]

    def was_open_with(self, other: _Client) -> bool:
        return bool(self.beside & other.processes or other.beside & self.processes)

    def take_over(self, earlier: _Client) -> None:
        self.id = earlier.id
        self.sessions |= earlier.sessions
        self.processes |= earlier.processes
        self.beside |= earlier.beside


def assign_clients(upstreams: Mapping[str, Mapping[str, SessionRecord]]) -> dict[str, str]:
    """Return the client ID of each session.

    A window continues the closed clients of its program and directory whose servers it all has. It continues none of
    those that were open together, because it could be the restart of either.
    """
    records = [
        (record, session, name) for name, each in upstreams.items() for session, record in each.items()
    ]
    twins = {twin for record, session, _ in records if record.twins for twin in (session, *record.twins)}
    assigned = dict[str, str]()
    programs = dict[tuple[str, str], dict[str, _Client]]()
    for record, session, upstream in sorted(records, key=lambda item: item[0].opened):
        client_id = make_upstream_id(record.name or "client", session)
        if session in twins:  # the process has several windows, and nothing shows which one this is
            assigned[session] = client_id
            continue
        window = programs.setdefault((record.name, record.project), {}).setdefault(
            record.process, _Client(client_id, set(), set(), {record.process}, set())
        )
        window.sessions.add(session)
        window.servers.add(upstream)
        window.beside.update(record.beside)
    for windows in programs.values():
        clients = list[_Client]()
        for window in windows.values():
            closed = [
                old for old in clients if old.servers <= window.servers and not old.was_open_with(window)
            ]
            for old in reversed(closed):
                if not any(old.was_open_with(other) for other in closed if other is not old):
                    window.take_over(old)
                    clients.remove(old)
            clients.append(window)
        assigned |= {session: client.id for client in clients for session in client.sessions}
    return assigned
