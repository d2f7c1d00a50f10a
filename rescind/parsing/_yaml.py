"""Parses YAML without surprising conversions: unquoted `no`, `010` and `12:30` stay strings."""

from __future__ import annotations

import re
from collections.abc import Iterator
from dataclasses import dataclass, field

import yaml
from pydantic import JsonValue

from rescind.parsing._decoding import LARGEST, Unreadable
from rescind.parsing._source_map import Token, told_twice

_WORDS: dict[str, JsonValue] = {
    **dict.fromkeys(("", "~", "null", "Null", "NULL")),
    **dict.fromkeys(("true", "True", "TRUE"), True),
    **dict.fromkeys(("false", "False", "FALSE"), False),
}
"""The null and boolean literals of the YAML 1.2 core schema."""

_WHOLE = re.compile(r"-?(0|[1-9][0-9]{0,300})")

_DECIMAL = re.compile(r"-?(0|[1-9][0-9]{0,17})(\.[0-9]{0,16}[1-9]|\.0)?([eE][-+]?[0-9]{1,2})?")
"""Decimals that survive conversion to float. 1.10 would lose a digit."""

_TAG = "tag:yaml.org,2002:"

_OF_WORDS = {f"{_TAG}{kind}" for kind in ("int", "float", "bool", "null")}

_CUT = re.compile(r" ?#[^\s#]")


def from_yaml(text: str) -> JsonValue:
    """Parse YAML into a JSON value.

    A scalar is a number only if it is a JSON number that loses no digits: `1.10`, `+49` and `0x1F` stay strings.

    Raises:
        Unreadable: The YAML is invalid, has a duplicate key or an accidental comment, or expands too far.
    """
    builder = _Builder(text.splitlines())
    for event in _events(text):
        builder.take(event)
    if not builder.documents:
        raise Unreadable("the input is empty")
    builder.refuse_unused()
    return builder.document


def yaml_tokens(text: str) -> Iterator[Token]:
    """Yield the tokens of a YAML text."""
    for event in _events(text):
        line = _line(event)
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


def _events(text: str) -> Iterator[yaml.Event]:
    try:
        yield from yaml.parse(text, Loader=getattr(yaml, "CSafeLoader", yaml.SafeLoader))
    except yaml.MarkedYAMLError as error:
        raise Unreadable(_why(error)) from None
    except yaml.YAMLError as error:
        raise Unreadable(f"invalid YAML: {' '.join(str(error).split())}") from None


def _line(event: yaml.Event) -> int:
    return event.start_mark.line + 1 if event.start_mark else 0


def _why(error: yaml.MarkedYAMLError) -> str:
    mark = error.problem_mark or error.context_mark
    prefix = "invalid YAML: " + (f"line {mark.line + 1}, column {mark.column + 1}: " if mark else "")
    problem = (error.problem or error.context or "syntax error").strip()
    if "mapping values are not allowed" in problem:
        return f"{prefix}a second ': ' on one line. Quote the string that contains it"
    if "start any token" in problem:
        return f"{prefix}a value cannot start with a tab, '@', '%' or '`'. Indent with spaces, or quote the value"
    return prefix + problem


@dataclass(slots=True)
class _Open:
    """A map or list that is still being built.

    Attributes:
        start_size: The document's expanded size when the collection started.
        key: The key whose value comes next.
        lines: The line number of each key.
        merged: Maps merged with `<<`. The collection's own keys take precedence.
    """

    value: dict[str, JsonValue] | list[JsonValue]
    anchor: str | None
    before: int
    key: str | None = None
    lines: dict[str, int] = field(default_factory=dict[str, int])
    merged: list[JsonValue] = field(default_factory=list[JsonValue])


class _Builder:
    """Builds a JSON value from parser events, with a limit on alias expansion."""

    def __init__(self, lines: list[str]) -> None:
        self.document: JsonValue = None
        self.documents = 0
        self._lines = lines
        self._stack: list[_Open] = []
        self._anchors: dict[str, tuple[JsonValue, int]] = {}
        self._unused: dict[str, int] = {}
        self._size = 0

    def take(self, event: yaml.Event) -> None:
        line = _line(event)
        match event:
            case yaml.DocumentStartEvent():
                self.documents += 1
                if self.documents > 1:
                    raise Unreadable(f"line {line}: a second document begins. Use one document per file")
            case yaml.ScalarEvent():
                self._scalar(event, line)
            case yaml.AliasEvent():
                self._alias(event.anchor, line)
            case yaml.MappingStartEvent():
                self._begin({}, event, line)
            case yaml.SequenceStartEvent():
                self._begin([], event, line)
            case yaml.CollectionEndEvent():
                self._end(line)
            case _:
                pass

    def refuse_unused(self) -> None:
        """Reject unused anchors, because YAML would silently drop `&co` from the start of a string."""
        for anchor, line in self._unused.items():
            raise Unreadable(
                f"line {line}: '&{anchor}' defines an unused anchor. If it is part of the value, quote the value"
            )

    def _scalar(self, event: yaml.ScalarEvent, line: int) -> None:
        start_size = self._size
        self._size += len(event.value) + 1
        if self._wants_key():
            self._key(event.value, line)
            return
        value = _value(event, line)
        if not event.style and (value is None or isinstance(value, str)):
            self._refuse_cut(event)
        self._name(event.anchor, value, start_size)
        if event.anchor and not event.style:
            self._unused[event.anchor] = line
        self._put(value, line)

    def _refuse_cut(self, event: yaml.ScalarEvent) -> None:
        """Reject a '#' that is probably part of the value. A real comment has a space after it or two before it."""
        mark = event.end_mark
        if mark is None or mark.line >= len(self._lines):
            return
        rest = self._lines[mark.line][mark.column :]
        if _CUT.match(rest):
            raise Unreadable(
                f"line {mark.line + 1}: {rest.strip()[:20]!r} would start a comment. If it is part of the value, "
                "quote the value; otherwise add a space after the '#'"
            )

    def _alias(self, anchor: str | None, line: int) -> None:
        if anchor not in self._anchors:
            raise Unreadable(f"line {line}: alias *{anchor} is undefined or recursive")
        self._unused.pop(anchor, None)
        value, size = self._anchors[anchor]
        self._size += size
        if self._size > LARGEST:
            raise Unreadable("the aliases expand beyond the size limit. Use fewer or smaller aliases")
        if self._wants_key():
            if not isinstance(value, str):
                raise Unreadable(f"line {line}: a key must be a string")
            self._key(value, line)
        else:
            self._put(value, line)

    def _begin(
        self,
        value: dict[str, JsonValue] | list[JsonValue],
        event: yaml.MappingStartEvent | yaml.SequenceStartEvent,
        line: int,
    ) -> None:
        if self._wants_key():
            raise Unreadable(f"line {line}: a key must be a string. Quote it if it has braces or brackets")
        if event.tag and event.tag != _TAG + ("map" if isinstance(value, dict) else "seq"):
            raise _no_such_tag(event.tag, line)
        self._stack.append(_Open(value, event.anchor, self._size))
        self._size += 1

    def _end(self, line: int) -> None:
        collection = self._stack.pop()
        if isinstance(collection.value, dict):
            for merged in collection.merged:
                if not isinstance(merged, dict):
                    raise Unreadable(f"line {line}: << requires a map or a list of maps")
                collection.value = merged | collection.value
        self._name(collection.anchor, collection.value, collection.before)
        self._put(collection.value, line)

    def _wants_key(self) -> bool:
        return bool(self._stack) and isinstance(self._stack[-1].value, dict) and self._stack[-1].key is None

    def _key(self, key: str, line: int) -> None:
        parent = self._stack[-1]
        if ":\u00a0" in key:
            raise Unreadable(f"line {line}: a no-break space follows ':'. Replace it with a regular space")
        if key in parent.lines:
            raise Unreadable(told_twice(key, parent.lines[key], line))
        parent.key, parent.lines[key] = key, line

    def _name(self, anchor: str | None, value: JsonValue, start_size: int) -> None:
        if anchor:
            self._anchors[anchor] = value, self._size - start_size

    def _put(self, value: JsonValue, line: int) -> None:
        if not self._stack:
            self.document = value
            return
        parent = self._stack[-1]
        if isinstance(parent.value, list):
            parent.value.append(value)
            return
        key, parent.key = parent.key or "", None
        if key == "<<":
            parent.merged += value if isinstance(value, list) else [value]
        else:
            parent.value[key] = value


def _plain(text: str) -> JsonValue:
    if text in _WORDS:
        return _WORDS[text]
    if _WHOLE.fullmatch(text):
        return int(text)
    return float(text) if _DECIMAL.fullmatch(text) else text


def _value(event: yaml.ScalarEvent, line: int) -> JsonValue:
    """Return a scalar's value, honoring an explicit tag as in `!!str 42`."""
    if event.tag in (None, "!", f"{_TAG}str"):
        return str(event.value) if event.style or event.tag else _plain(event.value)
    if event.tag in _OF_WORDS:
        return _plain(event.value)
    raise _no_such_tag(event.tag, line)


def _no_such_tag(tag: str, line: int) -> Unreadable:
    return Unreadable(
        f"line {line}: unsupported tag {tag.replace(_TAG, '!!')}. Write the value without a tag"
    )
