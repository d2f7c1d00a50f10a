"""Undo for MCP servers. `rescind mcp` and `rescind.cli.mcp_command` run the proxy; both need the extra `mcp`.

docs/mcp.md is the guide. This text describes the proxy's rarer cases.

**When a write fails**

- If the backend is unavailable, or a write has waited for 20 seconds, the write is refused and is never sent later.
  Reads still work.
- If the outcome cannot be recorded in time, the client gets an error that says "Do not repeat". The history has the
  result later.
- If the client cancels a write that was already sent, a declared write may still complete. An undeclared one needs an
  operator.
- If the proxy is killed, the next proxy determines the outcome, and never resends the write. A remote server may still
  finish it.
- If the client resends a call, it becomes a second change, unless it has Claude Code's call ID.

**Histories.** If the server's command, environment or working directory changes, the assistant may see a new history.
`rescind undo` still reaches the earlier changes. To keep the history when a token is rotated, pass
`--ignore-env VARIABLE`, but never for a variable that selects the server's data. Clients with different roots share a
history if their commands are equal. If an undo fails because the open client has other roots, close that client and
undo from a terminal.

**Differences from the plain server.** Declared writes and undos of one server run one at a time, across all of your
clients. A write's arguments may have up to 1.5 MB. A successful write's response gains a text block and a `_meta` entry
with its change ID. MCP tasks are not offered, and the server gets no `RESCIND_` variables. A filesystem server with
directories on its command line does not get the client's roots.

**Bundled declarations.** The filesystem server refuses, for example, to overwrite a file that is not UTF-8. If it runs
in a container, the undo renames a new file to `NAME.undone-KEY` instead of deleting it. The memory server refuses
observations for a name that two entities share, and the git server a commit during a merge. A commit is not undone once
its branch has moved on or it has been pushed. Staging cannot be undone after `git gc` has pruned the saved index, by
default after two weeks. The git rules run your local `git`, so pass `--no-bundled` if that server runs in a container.

**The backend's data folder** contains:

- `backend/`, with both databases, the logs and the generated encryption `keys`. Anyone who can read a backup of this
  folder can decrypt the history, and the history is lost without the keys.
- `upstreams/`, with each server's command, URL and environment in plain text. Variables that look like credentials are
  left out, so pass each secret in one whose name contains `KEY`, `TOKEN` or `SECRET`.
- `saved/`, with the content that `--force` replaced. It is not encrypted and is never purged.

To erase the history, close your clients, stop the running backend with
`kill $(cat ~/.local/share/rescind/mcp/backend/lock)`, and delete the folder.

**Other users of the machine.** Temporal's local ports have no login, so the workers accept only input that is encrypted
and signed with your keys. Other users cannot read your data, or make a write or an undo that you did not request. They
can still see tool names, times and sizes, block or cancel writes and undos, delete Temporal's histories, and replay a
recent request or result. If you do not trust them, use your own servers with authentication. Any program that runs as
you, including the MCP servers, can read the keys.
"""
