"""Undo for MCP servers. `rescind mcp` and `rescind.cli.mcp_command` run the proxy; both need the extra `mcp`.

docs/mcp.md is the guide. This text describes the proxy's rarer cases.

**When a write fails**

- If the backend is unavailable, or a write has waited for 20 seconds, the write is refused and is never sent later.
  Reads still work.
- If the server's response is lost, the client gets an error. If the declaration's reads cannot show whether the call
  took effect, the call needs an operator.
- If the outcome cannot be recorded in time, the client gets an error that says "Do not repeat". The history has the
  result later.
- If the client cancels a write that was already sent, a declared write may still complete. An undeclared one needs an
  operator.
- If the proxy is killed, the next proxy determines the outcome, and never resends the write. A remote server may still
  finish it.
- If the client resends a call, it becomes a second change, unless it has Claude Code's call ID.

**Calls that cannot be undone.** If a tool's rule has an `undo`, the proxy refuses a call that it knows it could not
undo, such as one that would overwrite more than 20 MB. `rescind mcp --allow-irreversible` sends the call anyway, unless
the rule has `risk: critical`.

A call to a tool without a rule is recorded as irreversible, even if the call only reads. With
`--trust-read-only-hints`, the proxy does not record calls to tools that the server marks as read-only.

**Undoing several changes.** `rescind undo --since` undoes a client's changes newest first. It takes an age such as
`2h`, a UTC time, or a checkpoint that the assistant has set with its tool `rescind_checkpoint`. If a change cannot be
undone, its status in the output says why:

- `conflict`: Its data was edited later, and the undo would overwrite that edit.
- `skipped`: A newer change to the same resource stays in place, so this change must stay too.
- `rejected`: The change is irreversible, unfinished or declared `risk: critical`, or its server does not start.
- `incomplete`: The undo began, but some of the change may remain.
- `depends`: The change cannot be checked until a newer one has been undone. Only a dry run reports this status.

`--force` overrides a conflict only if it can save a copy of the edited content, which it cannot do for a moved file.
Even with `--force`, a change stays until newer changes to the same resource are undone.

**Histories.** If the server's command, environment or working directory changes, the assistant may see a new history.
`rescind undo` still reaches the earlier changes. To keep the history when a token is rotated, pass
`--ignore-env VARIABLE`, but never for a variable that selects the server's data. Clients with different roots share a
history if their commands are equal. If an undo fails because the open client has other roots, close that client and
undo from a terminal.

**Differences from the plain server.** Declared writes and undos of one server run one at a time, across all of your
clients. A write's arguments may have up to 1.5 MB. A successful write's response gains a text block and a `_meta` entry
with its change ID. MCP tasks are not offered, and the server gets no `RESCIND_` variables. A filesystem server with
directories on its command line does not get the client's roots.

**Bundled declarations.** The proxy selects a bundled declaration by the name that the server reports. The files are in
`rescind/mcp/declarations/bundled/`, and have these limits:

- Filesystem: The proxy refuses, for example, to overwrite a file that is not UTF-8. If the server runs in a container,
  the undo renames a new file to `NAME.undone-KEY` instead of deleting it.
- Memory: The proxy refuses observations for a name that two entities share.
- Git: The proxy refuses a commit during a merge. A commit is not undone once its branch has moved on or it has been
  pushed. Staging cannot be undone after `git gc` has pruned the saved index, by default after two weeks. The rules run
  your local `git`, so pass `--no-bundled` if the server runs in a container.

**HTTP servers.** For an HTTP server, run `rescind mcp --url URL`, without a server command. OAuth is not supported.

**Serving your own steps.** The command that `rescind.cli.mcp_command` adds to your CLI runs an MCP server, on which
irreversible calls wait for an operator's approval. If a step ignores a field of a call, such as a misspelt one, a
further text block in the response names that field.

**The backend** syncs every commit to disk and has no Web UI. If it is killed, an open client or the next command starts
it again. `rescind doctor` and `rescind ledger` do not use it, and it ignores `RESCIND_KEYS`.

It purges expired changes when it starts and then every hour, but never an unresolved or unfinished one. Temporal keeps
its histories for the same period, but for at least an hour and at most 30 days. A server's folder in `upstreams/` is
deleted once its changes are purged and no proxy has used it within the retention. With your own Temporal and
PostgreSQL, delete that folder yourself.

**Configuring the backend.** Set the backend's environment variables under `env` in the server's entry in your MCP
client's configuration. If you move the data folder with `RESCIND_MCP_DIRECTORY`, set that variable in your shell too,
so that `rescind undo` finds the folder.

To use your own Temporal and PostgreSQL, set both `TEMPORAL_ADDRESS` and `RESCIND_LEDGER_DSN`. Authentication,
encryption and retention are then up to you. Enable `system.enableActivityEagerExecution` in the Temporal server's
dynamic configuration. Without it, each additional MCP client that is running can delay a write by a second.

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
