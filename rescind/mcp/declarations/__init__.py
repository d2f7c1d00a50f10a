"""Turns the tools of an MCP server into Rescind tools, with compensations declared in YAML.

This is the reference for declaration files. Its examples refer to the CRM's declaration in docs/mcp.md.

**Undo an update**

To undo an update, Rescind needs the old values. Give the tool's rule a `state` section that reads every value that the
tool changes. Rescind runs these reads before and after each call. For the entry `state.name`, the `undo` gets the old
value as `$before.name`.

If the state has changed again by the time of the undo, Rescind reports a conflict instead of overwriting it. So keep
values that change without a write, such as access times, out of `state`.

The rule's key `applied` is a condition that is true if the call took effect. For the tool `rename`, it is
`$after.name == request.name`: the contact now has the requested name. If the call's response is lost, Rescind uses this
condition to find out what happened.

**Undo a creation**

If a tool creates a contact and the response is lost, Rescind does not know which ID to delete. So tag each new contact.
`with: {note: $key}` puts the call's idempotency key in the contact's `note`, and `find` names a call that searches for
that key. Prefer a field that nobody edits, such as an external ID.

Also declare `exists`, a call that reads the contact by its ID. It lets the undo succeed if a person or an interrupted
undo has already deleted the contact.

**In workflows and plans**

Your own workflows can call the declared tools as steps, without `rescind mcp`. In the worker, connect to the server,
load the file with `load_declaration`, and pass the result and the connection to `DeclaredTools`. Pass those tools to
`RescindPlugin`, and keep the connection open while the worker runs. Run only one worker for each MCP server, because
workers do not coordinate their writes. docs/mcp.md links to a sample of the worker's code and of a workflow.

A workflow or a plan refers to a tool by the declaration's `name` plus the tool's own name, as in `crm.rename`. To test
a declared undo, pass one of the loaded tools, such as `tools["rename"]`, to `rescind.testing.check_tool`.

**Top-level keys**

- `name`: The first part of each tool's name. The ledger stores it, so do not change it.
- `version`: Stored with each change, with a digest of the rule's `before`, `state`, `with` and `find`, and of
  `server.unordered` and `server.cwd`. The same or a higher version can undo the change if these are unchanged.
  Otherwise the step is stuck, and its message names the version that it needs. The default is 1.
- `tools`: A rule for each tool, under the server's name for it.
- `vars`: Values from the environment, as in `team: {env: CRM_TEAM, default: sales}`.
- `server.synchronous`: Nothing happens after the server has responded, and its reads are current. An error that leaves
  the state unchanged is then a clean rejection, and a lost call that leaves it unchanged is retried.
- `server.max_provider_delay`: Seconds for which the server may still apply a call after the connection was lost.
  The default is that of a `Tool`.
- `server.unordered`: Ignore the order of lists in the state. The undo is graded `equivalent`.
- `server.cwd`: An expression for the working directory of `run`. The default is the server's.
- `server.environment`: Variables that select the server's data. The proxy keeps one history for each set of values.
- `server.name`: The name that the server reports. It selects a bundled declaration.

**Keys of a rule**

- `reads`: If true, the tool changes nothing and is not recorded.
- `state`: Named reads of everything that the call changes. Their earlier values are stored only in the ledger. Temporal
  receives the request, the response and digests of the new state. If the state differs from the original after the
  undo, the step is stuck. An outside write that leaves an equal state is not noticed.
- `before`: Named reads that run once, before `state`, and are not compared.
- `require`: What the undo needs, as a list of `{that: CONDITION, else: MESSAGE}`.
- `applied`: True if `after` is the work of this call alone, false if it is not, and null if that cannot be decided. If
  it is false after the call, the undo reports a conflict. A call that leaves the state unchanged is a no-op if
  `applied` is true. Otherwise its undo runs nothing and is `unverified`.
- `with`: Arguments that are added to each call, usually the idempotency key. They are removed from the tool's schema,
  and a call that supplies one is rejected.
- `find`: A read that returns the call's result, or null. If the rule has no `state` and the server is synchronous, its
  value is compared instead, under the name `found`.
- `exists`: A read by the call's `result` that gives null once the resource is deleted. It also lets an undo that is
  repeated after a crash succeed. The dry run and `rescind_undo` do not run it, so they report a conflict for a resource
  that was deleted.
- `undo`: A list of actions. Without it, the tool is irreversible. The call is refused if no action applies, an argument
  is invalid or a program is missing. Parts that use `after` or `result` are only checked when they run.
- `partly_undone`: True if `after` is the state between two undo actions, so that a retry may run all of them again.
  Without it, a crash between two actions is reported as a conflict.
- `acts_on`: Expressions that name the changed resources, as paths. The dry run uses them to relate changes. Plan
  validation uses those of the form `$request.FIELD`.
- `conflicts_on`: The exact resource names for conflict detection, if `acts_on` has other spellings or is too broad.
- `risk`: `low`, `medium` (the default), `high` (the default without `undo`) or `critical`.
- `timeout`: Seconds for an attempt of the call or the undo, including its reads. The default is 15. The proxy does not
  count the time for which its client waits for the call.
- `name`: Replaces the mapped name if two collide, as `createContact` and `create-contact` do.

**Keys of a read or an undo action**

- `tool` and `arguments`: Call the server. An optional argument that is null is left out, unless it accepts null.
- `run`: Run a local program instead.
- `local` and `arguments`: Run a local file operation instead.
- `when`: Skip the action unless this is true. A skipped read is null.
- `select`: The part of a read's response to keep. A read that is only an expression computes a value from earlier
  reads. If the tool has no output schema, a missing field is an error, so give an optional one a default with `||`.
- `absent`: The start of an error message for which a read gives null, or a list of them. Other errors reject the call.
- `each`: Repeat a read for each item of a list. The read gives a list of `{item, value}`.
- `if_changed`: How a conflict describes a difference in a read of `state`. The default names the read.
- `residue`: What an undo action leaves behind. The undo is graded `residue`.

**Resource names**

An undo is a conflict while a newer change to the same resource is applied. By default, two calls share a resource if
their `state` has the same read with the same arguments. If different reads reach the same data, name it in `acts_on`,
with one spelling in all rules: paths that differ in case, or in links that a remote server follows, count as different.
Declared tools do not wait for a saga's `locks`.

A name is a path, and overlaps its parents and children. Only its first 31 segments count, and a call with more than 100
names counts as changing their parents. Absolute paths are shared by all local servers with the declaration's `name`.
Other names are separate for each history of the proxy, or for each `data_id` of `DeclaredTools`. A call without an
effect blocks no undo in the proxy. In a workflow it does, because its saga may rely on what it found.

**Variables**

- `request`, `key`, `vars` and `cwd`: The call's arguments, the idempotency key, the declared variables and the server's
  working directory. They are available everywhere.
- `before`: The reads of `before` and `state` from before the call. Those two keys see only earlier reads of `before`.
- `state`: Within `state`, the earlier reads of this pass.
- `after`: The current reads of `state`, in `applied`, `partly_undone` and `undo`.
- `result`: The call's `value`, or that of `find` after a lost response. It is available in `exists`, and in `undo`
  unless the rule has `applied` without `find`.
- `value`: In `select`, the response's structured content, or else its text, parsed if it is a JSON object or array.
- `text`: In `select`, the unparsed text of the response.
- `item`: The current item of a read with `each`.

Negate a path as `!(a.b)`. Write `$$` for a literal dollar sign, and text that has one inside it as `$'TEXT'`. Quote an
expression that contains brackets or commas. Arguments and responses are never evaluated. A plan refers to a call's
response as `STEP.value.FIELD`.

**Functions added to JMESPath**

- `minus(a, b)` and `intersect(a, b)`: The items of `a` that are not in `b`, and those that are.
- `same_items(a, b)`: Whether two lists are equal as sets.
- `unique(a)`: The list without duplicates.
- `matching(objects, fields, values)`: The objects in which one of the fields has one of the values.
- `unnest(objects, field)`: A copy of each object for each item of its list `field`.
- `split(text, separator)`: The non-empty parts of the text.
- `sha256(text)`: The digest of the text in UTF-8.
- `apply_edits(text, pairs)`: The text with LF line endings and the first match of each `[old, new]` replaced. It is
  null if a pair has no match.
- `absolute_path(path, roots)`: The normalized path, with `~` expanded and a relative path resolved against the roots.
- `overlapping(paths, others)`: The paths that equal, contain or are inside one of the others, ignoring case and Unicode
  normalization.
- `ancestors(path, roots)`: The path and its parents below a root, outermost first.

**Local programs**

`run` starts a program without a shell, with `LC_ALL=C`. Its value is the output without the final newline. An
expression gives one argument, or one for each item of a list. Rescind cannot know every program that executes its
arguments, so check yours.

- The program must be a literal name on `PATH` or an absolute path.
- A value that starts with `-` is rejected unless the last literal before it is `--`. It is always rejected for package
  runners such as `uv` and `npx`, which may consume the `--`. Pass an option and its value as two items.
- Expressions are rejected for shells, for launchers such as `env` and `xargs`, and after options such as `-c`. For
  interpreters and package runners, a literal script or command must come first, and not after an unknown option.

**Local file operations**

Paths must be absolute. For a server that is reached over HTTP, the reads give null and the deletions fail.

- `digest_path(path)`: The SHA-256 digest of a file or of a directory's contents, or null. Beyond 32 MB, files count by
  their size, and only the first 2,000 entries count.
- `resolve_path(path, roots)`: The path without links, spelled as it is on disk. It is null outside the roots.
- `find_files(directory, patterns, lines)`: The relative paths that match a glob pattern and, if `lines` is given,
  contain one of those lines.
- `delete_file(path, sha256)`: Deletes the file if it has this digest.
- `delete_directories(paths)`: Deletes empty directories.
"""

from rescind.mcp.declarations._actions import ToolCaller
from rescind.mcp.declarations._loader import (
    Declaration,
    DeclarationError,
    find_bundled_declaration,
    load_declaration,
)
from rescind.mcp.declarations._models import DeclaredResult
from rescind.mcp.declarations._names import to_tool_name
from rescind.mcp.declarations._preview import UndoPreview, UndoPreviewStatus, share_resources
from rescind.mcp.declarations._tools import DeclaredTools

__all__ = [
    "Declaration",
    "DeclarationError",
    "DeclaredResult",
    "DeclaredTools",
    "ToolCaller",
    "UndoPreview",
    "UndoPreviewStatus",
    "find_bundled_declaration",
    "load_declaration",
    "share_resources",
    "to_tool_name",
]
