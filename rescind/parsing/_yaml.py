"""Reads YAML so that what people write without quotes stays what it says: `no`, `010` and `12:30` are texts."""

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
"""YAML 1.2's words of its core schema."""

_WHOLE = re.compile(r"-?(0|[1-9][0-9]{0,300})")

_DECIMAL = re.compile(r"-?(0|[1-9][0-9]{0,17})(\.[0-9]{0,16}[1-9]|\.0)?([eE][-+]?[0-9]{1,2})?")
"""A number that keeps its digits: 1.10 would lose one."""

_TAG = "tag:yaml.org,2002:"

_OF_WORDS = {f"{_TAG}{kind}" for kind in ("int", "float", "bool", "null")}

_CUT = re.compile(r" ?#[^\s#]")


def from_yaml(text: str) -> JsonValue:
    """The plain data that a YAML text stands for.

    A number is what JSON writes as one and what keeps its digits; `1.10`, `+49` and `0x1F` stay texts.

    Raises:
        Unreadable: It is no YAML, has a key twice, has a text that is cut by a '#', or stands for too much.
    """
    builder = _Builder(text.splitlines())
    for event in _events(text):
        builder.take(event)
    if not builder.documents:
        raise Unreadable("it is empty")
    builder.refuse_unused()
    return builder.document


def yaml_tokens(text: str) -> Iterator[Token]:
    """The parts of a YAML text in order."""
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
                mark = event.style if event.style in ("'", '"') else ""
                yield Token("value", f"{mark}{event.value}{mark}", event.value, line)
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
        raise Unreadable(f"it is not YAML: {' '.join(str(error).split())}") from None


def _line(event: yaml.Event) -> int:
    return event.start_mark.line + 1 if event.start_mark else 0


def _why(error: yaml.MarkedYAMLError) -> str:
    mark = error.problem_mark or error.context_mark
    where = "it is not YAML: " + (f"line {mark.line + 1}, column {mark.column + 1}: " if mark else "")
    problem = (error.problem or error.context or "it is no YAML").strip()
    if "mapping values are not allowed" in problem:
        return f"{where}a second ': ' on one line. Quote the text that has it"
    if "start any token" in problem:
        return (
            f"{where}no value begins with a tab, '@', '%' or '`'. Indent with spaces, and quote such a text"
        )
    return where + problem


@dataclass(slots=True)
class _Open:
    """A map or list whose end has not come yet.

    Attributes:
        value: What is in it so far.
        anchor: Its name for aliases.
        before: The size of all that was read before it.
        key: The key whose value comes next.
        lines: The lines of its keys.
        merged: Maps that `<<` brings in; its own keys count more.
    """

    value: dict[str, JsonValue] | list[JsonValue]
    anchor: str | None
    before: int
    key: str | None = None
    lines: dict[str, int] = field(default_factory=dict[str, int])
    merged: list[JsonValue] = field(default_factory=list[JsonValue])


class _Builder:
    """Puts plain data together from events, and stops where they stand for too much."""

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
                    raise Unreadable(f"line {line}: a second document begins. Keep one in a file")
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
        """Refuse a name for aliases that none uses: `&co` would be gone from a text that begins so."""
        for anchor, line in self._unused.items():
            raise Unreadable(
                f"line {line}: '&{anchor}' would name the value for an alias, and there is none. Quote the text if it "
                "belongs to it"
            )

    def _scalar(self, event: yaml.ScalarEvent, line: int) -> None:
        before = self._size
        self._size += len(event.value) + 1
        if self._wants_key():
            self._key(event.value, line)
            return
        value = _value(event, line)
        if not event.style and (value is None or isinstance(value, str)):
            self._refuse_cut(event)
        self._name(event.anchor, value, before)
        if event.anchor and not event.style:
            self._unused[event.anchor] = line
        self._put(value, line)

    def _refuse_cut(self, event: yaml.ScalarEvent) -> None:
        """Refuse a text in which a '#' was meant: a comment has a space after it, or two before it."""
        mark = event.end_mark
        if mark is None or mark.line >= len(self._lines):
            return
        rest = self._lines[mark.line][mark.column :]
        if _CUT.match(rest):
            raise Unreadable(
                f"line {mark.line + 1}: {rest.strip()[:20]!r} and all after it would be a comment. Quote the text if "
                "that belongs to it, or write a space after the '#'"
            )

    def _alias(self, anchor: str | None, line: int) -> None:
        if anchor not in self._anchors:
            raise Unreadable(f"line {line}: *{anchor} stands for nothing that is complete before it")
        self._unused.pop(anchor, None)
        value, size = self._anchors[anchor]
        self._size += size
        if self._size > LARGEST:
            raise Unreadable("its aliases stand for too much. Write out what is meant, or leave them away")
        if self._wants_key():
            if not isinstance(value, str):
                raise Unreadable(f"line {line}: a key has to be a text")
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
            raise Unreadable(f"line {line}: a key has to be a text. Quote it if it has braces or brackets")
        if event.tag and event.tag != _TAG + ("map" if isinstance(value, dict) else "seq"):
            raise _no_such_tag(event.tag, line)
        self._stack.append(_Open(value, event.anchor, self._size))
        self._size += 1

    def _end(self, line: int) -> None:
        ended = self._stack.pop()
        if isinstance(ended.value, dict):
            for each in ended.merged:
                if not isinstance(each, dict):
                    raise Unreadable(f"line {line}: << takes a map, or a list of maps")
                ended.value = each | ended.value
        self._name(ended.anchor, ended.value, ended.before)
        self._put(ended.value, line)

    def _wants_key(self) -> bool:
        return bool(self._stack) and isinstance(self._stack[-1].value, dict) and self._stack[-1].key is None

    def _key(self, key: str, line: int) -> None:
        inner = self._stack[-1]
        if ":\u00a0" in key:
            raise Unreadable(
                f"line {line}: a no-break space stands behind a ':'. Write an ordinary one there"
            )
        if key in inner.lines:
            raise Unreadable(told_twice(key, inner.lines[key], line))
        inner.key, inner.lines[key] = key, line

    def _name(self, anchor: str | None, value: JsonValue, before: int) -> None:
        if anchor:
            self._anchors[anchor] = value, self._size - before

    def _put(self, value: JsonValue, line: int) -> None:
        if not self._stack:
            self.document = value
            return
        inner = self._stack[-1]
        if isinstance(inner.value, list):
            inner.value.append(value)
            return
        key, inner.key = inner.key or "", None
        if key == "<<":
            inner.merged += value if isinstance(value, list) else [value]
        else:
            inner.value[key] = value


def _plain(text: str) -> JsonValue:
    """What a text without quotes stands for."""
    if text in _WORDS:
        return _WORDS[text]
    if _WHOLE.fullmatch(text):
        return int(text)
    return float(text) if _DECIMAL.fullmatch(text) else text


def _value(event: yaml.ScalarEvent, line: int) -> JsonValue:
    """The value, by its tag where it has one, as in `!!str 42`."""
    if event.tag in (None, "!", f"{_TAG}str"):
        return str(event.value) if event.style or event.tag else _plain(event.value)
    if event.tag in _OF_WORDS:
        return _plain(event.value)
    raise _no_such_tag(event.tag, line)


def _no_such_tag(tag: str, line: int) -> Unreadable:
    return Unreadable(
        f"line {line}: {tag.replace(_TAG, '!!')} is nothing that plain data has. Write the value itself"
    )
