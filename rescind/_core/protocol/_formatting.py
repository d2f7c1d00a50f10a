"""Formats untrusted text for display, so that it cannot inject markup, move the cursor or hide other text.

It also summarizes requests and results as `path=value` pairs. `_list_leaves` flattens a value and masks its sensitive
fields, and `_shorten` masks the copies of their values, so each value that a summary shows must pass through both.

Workflow code calls these functions, so they must be deterministic and fast even for a large request.
"""

import math
import re
import shlex
import unicodedata
from collections.abc import Collection, Iterable, Sequence
from itertools import islice
from typing import NamedTuple, TypeGuard, cast
from urllib.parse import quote

from pydantic import JsonValue

from rescind._core.adapters._encoding import PAYLOAD_WRAPPER_KEY
from rescind._core.contract._errors import truncate_text
from rescind._core.contract._sensitive import MASK, find_secrets, mask_fields, mask_text
from rescind._core.contract._tool_names import format_tool_name

_CELL_PADDING = "\u00a0\u00a0\u00a0"
"""Web UI tables have no space between columns, and Markdown drops ordinary trailing spaces."""

_INLINE_MARKUP_PATTERN = re.compile(r"[\\`*<\[|~]|&(?=#?\w+;)|(?<![^\W_])_|_(?![^\W_])")
"""Inline Markdown or HTML syntax. An underscore inside a word is not markup."""

_BLOCK_MARKUP_PATTERN = re.compile(r"^(?=[#+=>-])|^(\d+)(?=[.)])")
"""The start of a heading, list or block quote."""

_SHELL_SAFE_PATTERN = re.compile(r"[\w@%+=:,./-][\w@%+=:,./#-]*", re.ASCII)
"""Arguments that need no quoting. `#` starts a comment only at the start of an argument."""

_BACKTICK_PATTERN = re.compile(r"((?<![^\s(])`[\w.=()]+`(?![^\s,.;:)]))|`")
"""A single name in backticks, which is no command, or else any backtick."""

_COMMAND_PATTERN = re.compile(r"(?<!\S)rescind\s(?:(?!\srescind\s).)*")

_MAX_CELL_CHARS = 200

_MAX_LISTED_CALLS = 10

_MAX_SUMMARY_FIELD_CHARS = 40
"""This also selects the fields of `format_hashed_summary`, so a change would invalidate pending approvals of undos."""

_USUAL_SUMMARY_VALUES = 8
_MAX_SUMMARY_VALUES = 20
"""Only short top-level fields and one nested amount take a summary beyond the usual number of values."""

_MAX_READ_MEMBERS = 200
_MAX_READ_FIELDS = 2_000
"""How much of one object or list, and of the whole request, a summary chooses from."""

_MAX_SEARCH_CHARS = 180

_MAX_RESULT_FIELD_CHARS = 200
_MAX_RESULT_CHARS = 1_000

_RESULT_BOOKKEEPING = ("changed", "rescind.version")

_RETURN_VALUE_WRAPPERS = ({"value"}, {"value", "state_before", "state"})
"""The fields of the result in which an activity's return value is stored."""

_MAX_LABEL_CHARS = 64
_MAX_LABEL_KEY_CHARS = 20

_DECIMAL_PATTERN = re.compile(r"-?\d{1,20}(\.\d{1,18})?")

_INVISIBLE_CATEGORIES = frozenset({"Cc", "Cf", "Cs", "Zl", "Zp"})
"""Unicode categories without a glyph: control, format, surrogate, and line and paragraph separators."""


def format_approver_count(number: int) -> str:
    """Format the number of required approvers."""
    return "1 approver" if number == 1 else f"{number} different approvers"


def escape_markdown(text: str) -> str:
    """Collapse text to one line and escape Markdown and HTML."""
    line = escape_control_characters(" ".join(text.split()))
    # With a template, each call would import `re` again, which is slow in the workflow sandbox.
    line = _INLINE_MARKUP_PATTERN.sub(lambda markup: "\\" + markup[0], line)
    return _BLOCK_MARKUP_PATTERN.sub(lambda number: number[0] + "\\", line)


def format_code_block(text: str) -> list[str]:
    """Format text as an indented code block, which its content cannot close as it could a fenced one."""
    return ["", *(f"    {line}" for line in escape_control_characters(text).split("\n"))]


def fits_in_table_cell(text: str) -> bool:
    """Return whether a table cell can show the text without truncating it or collapsing whitespace."""
    return len(text) <= _MAX_CELL_CHARS and text == " ".join(text.split())


def table_row(cells: Iterable[str]) -> str:
    """Format a Markdown table row, truncating and escaping each cell."""
    truncated = (truncate_text(" ".join(cell.split()), _MAX_CELL_CHARS) for cell in cells)
    return "| " + " | ".join(escape_markdown(cell) + _CELL_PADDING for cell in truncated) + " |"


def format_step_summary(
    tool: str,
    request: JsonValue,
    sensitive: Collection[str] = (),
    *,
    omit: Collection[str] = (),
    secrets: Collection[str] = (),
) -> str:
    """Return the tool name followed by the request's values, with nested ones flattened and long ones truncated.

    The fields named in `sensitive`, copies of their values and `secrets` are masked. `omit` has the dotted paths of
    fields to leave out. Of a large request, the summary has the top-level amounts and short fields, then the least
    nested amounts, then the first other values, and an ellipsis.
    """
    if not isinstance(request, dict):
        return format_tool_name(tool)
    if sensitive:
        secrets = {*secrets, *find_secrets(request, sensitive)}
    # Callers omit the fields that have their default value, so the absence of a sensitive one would reveal its value.
    request = _omit_fields(request, [path for path in omit if set(path.split(".")).isdisjoint(sensitive)])
    leaves, is_complete = _list_leaves(_unwrap_parameter(request, sensitive), sensitive)
    pairs = [
        _format_pair(leaf, secrets, _MAX_SUMMARY_FIELD_CHARS)
        for leaf in sorted(_select_leaves(leaves), key=lambda leaf: leaf.position)
    ]
    ellipsis = [] if is_complete and len(pairs) == len(leaves) else ["…"]
    return " ".join([format_tool_name(tool), *pairs, *ellipsis])


def summarize_stored_step(
    tool: str,
    request: JsonValue,
    origin: dict[str, JsonValue] | None,
    sensitive: Collection[str] = (),
    secrets: Collection[str] = (),
) -> str:
    """Return the summary of a step in the ledger. `sensitive` adds to the fields that were sensitive when it ran."""
    names = {*read_sensitive_names(origin), *sensitive}
    defaults = cast("list[str]", (origin or {}).get("default_fields", ()))
    return format_step_summary(tool, request, names, omit=defaults, secrets=secrets)


def format_result(result: JsonValue, sensitive: Collection[str], secrets: Collection[str]) -> str | None:
    """Return a stored result's least nested values, or None if it has none. The limit leaves room for long IDs."""
    if not isinstance(result, dict):
        return None
    fields = {name: value for name, value in result.items() if name not in _RESULT_BOOKKEEPING}
    if fields.keys() in _RETURN_VALUE_WRAPPERS:
        fields = {"value": fields["value"]}
        value = fields["value"]
        if _is_structure(value) and "value" not in sensitive:  # a sensitive value is masked by its name
            fields = value
    leaves, is_complete = _list_leaves(fields, sensitive)
    leaves = [leaf for leaf in leaves if leaf.value != ""]
    pairs = [_format_pair(leaf, secrets, _MAX_RESULT_FIELD_CHARS) for leaf in leaves[:_MAX_SUMMARY_VALUES]]
    ellipsis = [] if is_complete and len(pairs) == len(leaves) else ["…"]
    text = " ".join([*pairs, *ellipsis])
    if len(pairs) == 1:
        text = text.removeprefix("value=")
    return truncate_text(text, _MAX_RESULT_CHARS) or None


def format_search_values(request: JsonValue, sensitive: Collection[str]) -> str:
    """Return as many of a request's values as fit. Each is whole, because a search for half an ID finds nothing."""
    fields = _unwrap_parameter(request, sensitive) if isinstance(request, dict) else {}
    leaves, is_complete = _list_leaves(fields, sensitive)
    secrets = set(find_secrets(request, sensitive))
    text = ""
    useful = [leaf for leaf in leaves if leaf.value not in ("", MASK) and not isinstance(leaf.value, bool)]
    for leaf in sorted(useful, key=lambda each: " " in str(each.value)):  # IDs and addresses before prose
        pair = _format_pair(leaf, secrets, _MAX_SEARCH_CHARS)
        room = min(_MAX_SEARCH_CHARS // 2, _MAX_SEARCH_CHARS - len(text))  # no value takes more than half
        if len(pair) <= room:
            text = f"{text} {pair}".lstrip()
        else:
            is_complete = False
    if text and not is_complete:
        return f"{text} and the call's other arguments"
    return text


def _unwrap_parameter(request: dict[str, JsonValue], sensitive: Collection[str]) -> dict[str, JsonValue]:
    """Leave out the name of an activity's only parameter, which would just prefix every field."""
    while len(request) == 1:
        [(name, only)] = request.items()
        if not _is_structure(only) or name in sensitive:  # a sensitive value is masked by its name
            break
        request = only
    return request


def _omit_fields(
    fields: dict[str, JsonValue], paths: Collection[str], prefix: str = ""
) -> dict[str, JsonValue]:
    """Return the fields without those at the dotted `paths`. `prefix` is the path of `fields` itself."""
    if not any(path.startswith(prefix) for path in paths):
        return fields
    return {
        name: _omit_fields(value, paths, f"{prefix}{name}.") if isinstance(value, dict) else value
        for name, value in fields.items()
        if prefix + name not in paths
    }


def _is_structure(value: JsonValue) -> TypeGuard[dict[str, JsonValue]]:
    return isinstance(value, dict) and PAYLOAD_WRAPPER_KEY not in value


class _Field(NamedTuple):
    """A value in a request. `position` has its index at each level, and `path` the parts of its dotted name."""

    position: tuple[int, ...]
    path: tuple[str, ...]
    value: JsonValue

    @property
    def is_prominent(self) -> bool:
        """Whether this is a top-level amount or short value, which a summary prefers to all others."""
        return len(self.position) == 1 and (fits_in_summary(self.value) or _is_amount(self.value))


def _list_leaves(request: dict[str, JsonValue], sensitive: Collection[str]) -> tuple[list[_Field], bool]:
    """Return the fields that are set, and whether those are all. A list of scalars is one value.

    The search is breadth-first, so that it reaches a total that follows a long list.
    """
    fields = [_Field((), (), request)]
    leaves = list[_Field]()
    is_complete = True
    for field in fields:  # grows while it is read
        value = field.value
        members: Iterable[tuple[str, JsonValue]]
        match value:  # Temporal's sandbox replaces `isinstance` with a much slower Python function
            case dict() if PAYLOAD_WRAPPER_KEY in value and field.path:
                leaves.append(field._replace(value="(binary)"))  # its encoding could contain sensitive fields
                continue
            case dict():
                dot = "." if field.path else ""
                members = (
                    (f"{dot}{name}", MASK if name in sensitive and item is not None else item)
                    for name, item in value.items()
                )
            case list() if any(isinstance(item, dict | list) for item in value):
                members = ((f"[{index}]", item) for index, item in enumerate(value))
            case _:
                if value not in (None, []):
                    leaves.append(field)
                continue
        room = min(_MAX_READ_MEMBERS, _MAX_READ_FIELDS - len(fields))
        is_complete &= len(value) <= room
        fields += (
            _Field((*field.position, index), (*field.path, part), item)
            for index, (part, item) in enumerate(islice(members, room))
        )
    return leaves, is_complete


def _select_leaves(leaves: list[_Field]) -> list[_Field]:
    """Choose the values of a summary. It grows beyond the usual size for prominent fields and one nested amount."""
    if len(leaves) <= _USUAL_SUMMARY_VALUES:
        return leaves
    wanted = sum(leaf.is_prominent for leaf in leaves)
    if any(_is_amount(leaf.value) and not leaf.is_prominent for leaf in leaves):
        wanted += 1
    limit = min(max(_USUAL_SUMMARY_VALUES, wanted), _MAX_SUMMARY_VALUES)
    return sorted(leaves, key=_rank_leaf)[:limit]


def _rank_leaf(leaf: _Field) -> tuple[bool, float, tuple[int, ...]]:
    """Return a sort key that puts prominent fields first, then the least nested amounts, then the rest in order."""
    amount_depth = len(leaf.position) if _is_amount(leaf.value) else math.inf
    return not leaf.is_prominent, amount_depth, leaf.position


def _is_amount(value: JsonValue) -> bool:
    """Return whether a value is a number, a boolean or a `Decimal`, which JSON holds as text."""
    match value:
        case int() | float():
            return True
        case str():
            return bool(_DECIMAL_PATTERN.fullmatch(value))
        case _:
            return False


def _format_pair(leaf: _Field, secrets: Collection[str], value_limit: int) -> str:
    return f"{_shorten(''.join(leaf.path), secrets)}={_shorten(leaf.value, secrets, value_limit)}"


def _shorten(value: JsonValue, secrets: Collection[str], limit: int = _MAX_SUMMARY_FIELD_CHARS) -> str:
    """Format a value on one line. Masking comes first, because it cannot find a truncated secret."""
    if isinstance(value, list):
        value = f"[{', '.join(map(str, value[:limit]))}]"
    text = mask_text(str(value), secrets)
    if "\n" in text or len(text) > limit:
        text = " ".join(text.split(maxsplit=limit))
    return truncate_text(text, limit)


def format_timeline_label(text: str, key: str = "") -> str:
    """Shorten a label, which begins with its action, and append the key of its saga.

    The Web UI draws a late row's label to the left of its bar, so a long one pushes the activity name off screen.
    """
    suffix = f" ({truncate_text(key, _MAX_LABEL_KEY_CHARS)})" if key else ""
    return truncate_text(text, _MAX_LABEL_CHARS - len(suffix)) + suffix


def format_hashed_summary(tool: str, request: JsonValue) -> str:
    """Return the tool name and a masked request's short fields. Approval digests cover this text: do not change it."""
    fields = request.items() if isinstance(request, dict) else ()
    return " ".join([tool, *(f"{name}={value}" for name, value in fields if fits_in_summary(value))])


def mask_stored_request(request: JsonValue, origin: dict[str, JsonValue] | None) -> JsonValue:
    """Mask the fields of a request from the ledger that were sensitive when its step ran."""
    return mask_fields(request, read_sensitive_names(origin))


def read_sensitive_names(origin: dict[str, JsonValue] | None) -> Collection[str]:
    """Return the fields that were sensitive when a step in the ledger ran."""
    return cast("dict[str, list[str]]", (origin or {}).get("undo", {})).get("sensitive", ())


def fits_in_summary(value: object) -> bool:
    """Return whether a request value is a short string or integer, which a summary always shows in full.

    `format_hashed_summary` depends on this rule, so it must not change.
    """
    return isinstance(value, str | int) and len(str(value)) <= _MAX_SUMMARY_FIELD_CHARS


def escape_control_characters(text: str) -> str:
    """Replace control and other invisible characters, except newlines, with Unicode escapes."""
    if text.isprintable():
        return text
    return "".join(
        f"\\u{ord(char):04x}"
        if char != "\n" and unicodedata.category(char) in _INVISIBLE_CATEGORIES
        else char
        for char in text
    )


def quote_text(text: str) -> str:
    """Put untrusted text on one line, where it cannot pass for a suggested command. Repeating this changes nothing.

    Rescind shows a suggested command on its own line or in backticks. So this replaces backticks, except around a
    single name, and puts plain quotes around any `rescind` command, which a terminal could wrap onto a line of its own.
    """
    lines = (escape_control_characters(line.strip()) for line in text.splitlines())
    lines = (_BACKTICK_PATTERN.sub(lambda found: found[1] or "'", line) for line in lines if line)
    return " | ".join(_COMMAND_PATTERN.sub(lambda command: f"'{command[0]}'", line) for line in lines)


def quote_request(summary: str) -> str:
    """Quote a request for an approver with visible escapes, because quotes could make a shell command look harmless."""
    return quote_text(re.sub(r"`|(?<=rescind)\s", lambda found: f"\\u{ord(found[0]):04x}", summary))


def format_command(command: str, *arguments: str, options: Sequence[str] = ()) -> str:
    """Build a shell command that is safe to paste. `command` is used verbatim, and the rest is quoted.

    `arguments` are the verb and its positional arguments. If one looks like an option, as the ID `-1001` of a group
    chat does, they follow the options and `--`.
    """
    verb = arguments[:1]
    targets = arguments[1:]
    is_ambiguous = any(target.startswith("-") for target in targets)
    words = (*verb, *options, "--", *targets) if is_ambiguous else (*arguments, *options)
    return " ".join(filter(None, [command, *map(_quote_argument, words)]))


def format_tool_command(program: str, verb: str, tool: str) -> str:
    """Return a command for all sagas of a tool. One that changes them shows a preview and asks first."""
    return format_command(program, verb, options=("--tool", tool))


def _quote_argument(word: str) -> str:
    if "\n" in word or "`" in word or escape_control_characters(word) != word:
        # These would be escaped and so name another ID, or look like another command. Bash and zsh decode `$'\xNN'`.
        return "$'" + quote(word, errors="surrogatepass").replace("%", "\\x") + "'"
    return word if _SHELL_SAFE_PATTERN.fullmatch(word) else shlex.quote(word)


def format_untracked_calls(calls: Sequence[str], label: str = "Undeclared calls, not undone") -> str:
    """Name the calls that had no undo, so that "undone" does not overstate the result."""
    more = len(calls) - _MAX_LISTED_CALLS
    text = f"{label}: {', '.join(calls[:_MAX_LISTED_CALLS])}"
    return f"{text} and {more} more" if more > 0 else text
