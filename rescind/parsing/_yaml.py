"""Parses YAML without surprising conversions: unquoted `no`, `010` and `12:30` stay strings.

libyaml parses the text, and this module assigns the types. ruamel.yaml was much slower, and py-yaml12 accepts duplicate
keys.
"""

import re
import unicodedata
from collections.abc import Iterator
from dataclasses import dataclass, field

import yaml
from pydantic import JsonValue

from rescind.parsing._folded_sql import SQL_FIELDS, find_swallowing_comment
from rescind.parsing._input_text import MAX_DOCUMENT_DEPTH, TOO_DEEP_MESSAGE, Unreadable
from rescind.parsing._source_map import Token, duplicate_key_message

_MAX_EXPANDED_SIZE = 4_000_000

_LITERALS: dict[str, JsonValue] = {
    **dict.fromkeys(("", "~", "null", "Null", "NULL")),
    **dict.fromkeys(("true", "True", "TRUE"), True),
    **dict.fromkeys(("false", "False", "FALSE"), False),
}
"""The null and boolean literals of the YAML 1.2 core schema."""

_INTEGER = re.compile(r"-?(0|[1-9][0-9]{0,300})")

_DECIMAL = re.compile(r"-?(0|[1-9][0-9]{0,17})(\.[0-9]{0,16}[1-9]|\.0)?([eE][-+]?[0-9]{1,2})?")
"""Decimals that survive conversion to float. 1.10 would lose a digit."""

_TAG_PREFIX = "tag:yaml.org,2002:"

_SCALAR_TAGS = {f"{_TAG_PREFIX}{kind}" for kind in ("int", "float", "bool", "null")}

_ACCIDENTAL_COMMENT = re.compile(r" ?#[^\s#]")

_FALSE_SPACE = r"[\u00a0\u1680\u2000-\u200b\u202f\u205f\u2060\u3000]"
"""Spaces, usually pasted from a web page, that YAML reads as text."""

_FALSE_SEPARATOR = re.compile(rf""" *+(?:- +)*+(?:-|["']?[\w$.-]++["']?:)?({_FALSE_SPACE})""")
"""Such a space in a line's indentation, or after its dash or key."""


def parse_yaml(text: str) -> JsonValue:
    """Parse YAML into a JSON value.

    A scalar is a number only if it is a JSON number that loses no digits: `1.10`, `+49` and `0x1F` stay strings.

    Raises:
        Unreadable: The YAML is invalid, has a duplicate key or an accidental comment, or expands too far.
    """
    builder = _JsonValueBuilder(text.splitlines())
    for event in _iter_yaml_events(text):
        builder.handle_event(event)
    if not builder.documents:
        raise Unreadable("the input is empty")
    builder.reject_unused_anchors()
    if builder.swallowing_line and not _is_written_by_pyyaml(text):
        raise Unreadable(
            f"line {builder.swallowing_line}: YAML joins this line with the next, which would become part of the SQL "
            "comment after '--'. Start the value with '|' to keep its lines"
        )
    return builder.document


def _is_written_by_pyyaml(text: str) -> bool:
    """Return whether PyYAML would write exactly this text, so that its line breaks only wrap long lines."""
    events = list(_iter_yaml_events(text))
    return any(yaml.emit(events, allow_unicode=is_allowed) == text for is_allowed in (False, True))


def tokenize_yaml(text: str) -> Iterator[Token]:
    """Yield the tokens of a YAML text."""
    for event in _iter_yaml_events(text):
        line = _get_line_number(event)
        match event:
            case yaml.MappingStartEvent():
                yield Token("map", "", "", line)
            case yaml.SequenceStartEvent():
                yield Token("list", "", "", line)
            case yaml.CollectionEndEvent():
                yield Token("end", "", "", line)
            case yaml.ScalarEvent():
                quote = event.style if event.style in ("'", '"') else ""
                yield Token("value", f"{quote}{event.value}{quote}", event.value, line)
            case yaml.AliasEvent():
                yield Token("value", f"*{event.anchor}", f"*{event.anchor}", line)
            case _:
                pass


def _iter_yaml_events(text: str) -> Iterator[yaml.Event]:
    last_event = None
    try:
        for event in yaml.parse(text, Loader=getattr(yaml, "CSafeLoader", yaml.SafeLoader)):
            last_event = event
            yield event
    except yaml.MarkedYAMLError as error:
        raise Unreadable(
            _find_false_separator(text, last_event, error) or _explain_yaml_error(error)
        ) from None
    except (yaml.YAMLError, UnicodeError) as error:
        raise Unreadable(f"invalid YAML: {' '.join(str(error).split())}") from None


def _get_line_number(event: yaml.Event) -> int:
    return event.start_mark.line + 1 if event.start_mark else 0


def _find_false_separator(
    text: str, last_event: yaml.Event | None, error: yaml.MarkedYAMLError
) -> str | None:
    """Explain a syntax error by a special space since the last value. The parser notices it only lines later."""
    if last_event is None or error.problem_mark is None:
        return None
    # A block scalar has a style too. Any text is valid in either.
    is_quoted = isinstance(last_event, yaml.ScalarEvent) and last_event.style
    start = last_event.end_mark if is_quoted else last_event.start_mark
    first = start.line if start else 0
    for number, line in enumerate(text.splitlines()[first : error.problem_mark.line + 1], first + 1):
        if match := _FALSE_SEPARATOR.match(line):
            return _format_false_separator(match, number)
    return None


def _format_false_separator(match: re.Match[str], line: int) -> str:
    space = match[1]
    previous = match[0][:-1].strip()[-1:]
    position = f"follows {previous!r}" if previous else "is in the indentation"
    name = unicodedata.name(space).lower()
    article = "an" if name[0] in "aeiou" else "a"
    return f"line {line}: {article} {name} {position} (U+{ord(space):04X}). Replace it with a regular space"


def _explain_yaml_error(error: yaml.MarkedYAMLError) -> str:
    mark = error.problem_mark or error.context_mark
    prefix = "invalid YAML: " + (f"line {mark.line + 1}, column {mark.column + 1}: " if mark else "")
    problem = (error.problem or error.context or "syntax error").strip()
    if "mapping values are not allowed" in problem:
        return f"{prefix}a second ': ' on one line. Quote the string that contains it"
    if "nesting depth" in problem:
        return TOO_DEEP_MESSAGE
    if "start any token" in problem:
        return f"{prefix}a value cannot start with a tab, '@', '%' or '`'. Indent with spaces, or quote the value"
    return prefix + problem


@dataclass(slots=True)
class _PartialCollection:
    """A map or list that is still being built.

    Attributes:
        start_size: The document's expanded size when the collection started.
        key: The key whose value comes next.
        lines: The line number of each key.
        merged: Maps merged with `<<`. The collection's own keys take precedence.
    """

    value: dict[str, JsonValue] | list[JsonValue]
    anchor: str | None
    start_size: int
    key: str | None = None
    lines: dict[str, int] = field(default_factory=dict[str, int])
    merged: list[JsonValue] = field(default_factory=list[JsonValue])


class _JsonValueBuilder:
    """Builds a JSON value from parser events, with a limit on alias expansion."""

    def __init__(self, lines: list[str]) -> None:
        self.document: JsonValue = None
        self.documents = 0
        self._lines = lines
        self.swallowing_line: int | None = None  # the first whose SQL comment runs on into the next line
        self._stack: list[_PartialCollection] = []
        self._anchors: dict[str, tuple[JsonValue, int]] = {}
        self._unused_anchors: dict[str, int] = {}
        self._anchored_scalars: dict[str | None, yaml.ScalarEvent] = {}
        self._size = 0

    def handle_event(self, event: yaml.Event) -> None:
        line = _get_line_number(event)
        match event:
            case yaml.DocumentStartEvent():
                self.documents += 1
                if self.documents > 1:
                    raise Unreadable(f"line {line}: a second document begins. Use one document per file")
            case yaml.ScalarEvent():
                self._handle_scalar(event, line)
            case yaml.AliasEvent():
                self._handle_alias(event.anchor, line)
            case yaml.MappingStartEvent():
                self._start_collection({}, event, line)
            case yaml.SequenceStartEvent():
                self._start_collection([], event, line)
            case yaml.CollectionEndEvent():
                self._end_collection(line)
            case _:
                pass

    def reject_unused_anchors(self) -> None:
        """Reject unused anchors, because YAML would silently drop `&co` from the start of a string."""
        for anchor, line in self._unused_anchors.items():
            message = f"line {line}: '&{anchor}' defines an unused anchor. If it is part of the value, quote the value"
            raise Unreadable(message)

    def _handle_scalar(self, event: yaml.ScalarEvent, line: int) -> None:
        start_size = self._size
        self._size += len(event.value) + 1
        if self._is_expecting_key():
            if not event.style and (indented := re.match(f"({_FALSE_SPACE})", event.value)):
                raise Unreadable(_format_false_separator(indented, line))
            self._set_key(event.value, line)
            return
        value = _parse_scalar(event, line)
        if not event.style and (value is None or isinstance(value, str)):
            self._reject_accidental_comment(event)
        self._note_folded_comment(event)
        if event.anchor:
            self._anchored_scalars[event.anchor] = event
        self._define_anchor(event.anchor, value, start_size)
        if event.anchor and not event.style:
            self._unused_anchors[event.anchor] = line
        self._add_value(value, line)

    def _reject_accidental_comment(self, event: yaml.ScalarEvent) -> None:
        """Reject a '#' that is probably part of the value. A real comment has a space after it or two before it."""
        mark = event.end_mark
        if mark is None or mark.line >= len(self._lines):
            return
        if _ACCIDENTAL_COMMENT.match(self._lines[mark.line], mark.column):
            rest = self._lines[mark.line][mark.column :]
            raise Unreadable(
                f"line {mark.line + 1}: {rest.strip()[:20]!r} would start a comment. If it is part of the value, "
                "quote the value; otherwise add a space after the '#'"
            )

    def _note_folded_comment(self, event: yaml.ScalarEvent) -> None:
        if not self._stack or self._stack[-1].key not in SQL_FIELDS:
            return
        start = event.start_mark
        end = event.end_mark
        if start is None or end is None or start.line == end.line or "--" not in event.value:
            return
        first, *middle, last = [*self._lines[start.line : end.line + 1], ""][: end.line + 1 - start.line]
        index = find_swallowing_comment([first[start.column :], *middle, last[: end.column]], event.style)
        if index is not None and self.swallowing_line is None:
            self.swallowing_line = start.line + index + 1

    def _handle_alias(self, anchor: str | None, line: int) -> None:
        if anchor not in self._anchors:
            raise Unreadable(f"line {line}: alias *{anchor} is undefined or recursive")
        self._unused_anchors.pop(anchor, None)
        value, size = self._anchors[anchor]
        self._size += size
        if self._size > _MAX_EXPANDED_SIZE:
            raise Unreadable("the aliases expand beyond the size limit of 4 MB. Use fewer or smaller aliases")
        if self._is_expecting_key():
            if not isinstance(value, str):
                raise Unreadable(f"line {line}: a key must be a string")
            self._set_key(value, line)
        else:
            if isinstance(value, str):
                self._note_folded_comment(self._anchored_scalars[anchor])
            self._add_value(value, line)

    def _start_collection(
        self,
        value: dict[str, JsonValue] | list[JsonValue],
        event: yaml.MappingStartEvent | yaml.SequenceStartEvent,
        line: int,
    ) -> None:
        if self._is_expecting_key():
            raise Unreadable(f"line {line}: a key must be a string. Quote it if it has braces or brackets")
        if event.tag and event.tag != _TAG_PREFIX + ("map" if isinstance(value, dict) else "seq"):
            raise _unsupported_tag_error(event.tag, line)
        if len(self._stack) > MAX_DOCUMENT_DEPTH:
            raise Unreadable(TOO_DEEP_MESSAGE)
        self._stack.append(_PartialCollection(value, event.anchor, self._size))
        self._size += 1

    def _end_collection(self, line: int) -> None:
        collection = self._stack.pop()
        if isinstance(collection.value, dict):
            for merged in collection.merged:
                if not isinstance(merged, dict):
                    raise Unreadable(f"line {line}: << requires a map or a list of maps")
                collection.value = merged | collection.value
        self._define_anchor(collection.anchor, collection.value, collection.start_size)
        self._add_value(collection.value, line)

    def _is_expecting_key(self) -> bool:
        return bool(self._stack) and isinstance(self._stack[-1].value, dict) and self._stack[-1].key is None

    def _set_key(self, key: str, line: int) -> None:
        parent = self._stack[-1]
        if ":\u00a0" in key:
            raise Unreadable(f"line {line}: a no-break space follows ':'. Replace it with a regular space")
        if key in parent.lines:
            raise Unreadable(duplicate_key_message(key, parent.lines[key], line))
        parent.key = key
        parent.lines[key] = line

    def _define_anchor(self, anchor: str | None, value: JsonValue, start_size: int) -> None:
        if anchor:
            self._anchors[anchor] = value, self._size - start_size

    def _add_value(self, value: JsonValue, line: int) -> None:
        if not self._stack:
            self.document = value
            return
        parent = self._stack[-1]
        if isinstance(parent.value, list):
            parent.value.append(value)
            return
        key = parent.key or ""
        parent.key = None
        if key == "<<":
            parent.merged += value if isinstance(value, list) else [value]
        else:
            parent.value[key] = value


def _parse_unquoted_scalar(text: str) -> JsonValue:
    if text in _LITERALS:
        return _LITERALS[text]
    if _INTEGER.fullmatch(text):
        return int(text)
    return float(text) if _DECIMAL.fullmatch(text) else text


def _parse_scalar(event: yaml.ScalarEvent, line: int) -> JsonValue:
    """Return a scalar's value, honoring an explicit tag as in `!!str 42`."""
    if event.tag in (None, "!", f"{_TAG_PREFIX}str"):
        return str(event.value) if event.style or event.tag else _parse_unquoted_scalar(event.value)
    if event.tag in _SCALAR_TAGS:
        return _parse_unquoted_scalar(event.value)
    raise _unsupported_tag_error(event.tag, line)


def _unsupported_tag_error(tag: str, line: int) -> Unreadable:
    message = f"line {line}: unsupported tag {tag.replace(_TAG_PREFIX, '!!')}. Write the value without a tag"
    return Unreadable(message)
