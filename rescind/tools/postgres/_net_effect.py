"""Recognizes a script whose later statements only remove what its earlier ones created.

That is what a file does if its down section has an unknown heading. Only the statements count, never the comments.
Any statement that is not understood may have a lasting effect, so a script that has one is left to the trial.
"""

import re
from collections.abc import Iterator
from itertools import takewhile
from typing import Literal, NamedTuple

from rescind.tools.postgres._statement_parser import Statement, Token

_MAX_STATEMENTS = 1_000
"""The check takes quadratic time, so a longer script is left to the trial."""

_KIND = (
    r"(?P<kind>table|(?:materialized )?view|sequence|type|domain|schema|extension|role|function|procedure|index"
    r"|trigger|policy|column|constraint)"
)
_NAME = r"(?P<name>[\w.$]+)"
_CREATE_PATTERN = re.compile(
    r"create (?:(?:or replace|unique|temp|temporary|unlogged|recursive|constraint(?= trigger)) )*"
    rf"{_KIND} (?P<optional>if not exists )?(?!on ){_NAME}?(?P<rest>.*)|create (?:unique )?index on .*"
)
_DROP_PATTERN = re.compile(
    rf"drop {_KIND} (?P<optional>if exists )?(?P<names>.+?)(?: (?P<mode>cascade|restrict))?"
)
_ALTER_TABLE_PATTERN = re.compile(rf"alter table (?:if exists )?(?:only )?{_NAME} (?P<actions>.*)")
_ACTION_PATTERN = re.compile(
    r"(?P<verb>add|drop|alter|validate) (?:(?P<kind>column|constraint) )?(?:if not exists |(?P<optional>if exists ))?"
    rf"{_NAME}(?P<rest>.*)"
)
_WRITE_PATTERN = re.compile(
    rf"(?:insert into|update|delete from) (?:only )?{_NAME}(?: set (?P<values>.*)| .*)?"
)
_ANNOTATION_PATTERN = re.compile(
    rf"(?:comment on|(?:grant|revoke) [\w ,]+? on|alter(?= [^,]* owner to \w+$)) (?:{_KIND} )?{_NAME}"
    r"(?P<rest>(?: \(.*\))?) (?:is|to|from|owner to) .*"
)
_ON_TABLE_PATTERN = re.compile(rf"\bon (?:only )?{_NAME}")
_PARTITION_PATTERN = re.compile(rf" partition of {_NAME}")
_NEUTRAL_PATTERN = re.compile(r"analyze |(?:re)?set |select (?:pg_catalog\.)?set_config ")
# A query with a function call or a nested write can change anything. So can moving or linking a table.
# A replaced view may have existed, and a temporary table is no part of what a script leaves.
_UNPREDICTABLE_PATTERN = re.compile(
    r"(?:insert|update|delete|create (?:\w+ ){0,2}?(?:table|materialized view) [^(]*\bas)\b"
    r"(?=.*\b(?:select|values|set|where|with) .*\w \()"
    r"|alter table .*\b(?:rename|set schema|inherit|[ad]\w+ partition)\b"
    r"|create (?:or replace view|temp|temporary) "
)


class _Object(NamedTuple):
    """An object's kind and name. A part of a table also has the table's name, and a routine has its arguments."""

    kind: str
    name: str
    table: str = ""
    arguments: tuple[str, ...] | None = None

    def matches(self, created: _Object) -> bool:
        """Return whether this reference names the created object. It may omit the arguments, or their names."""
        if self[:3] != created[:3] or self.arguments is None or created.arguments is None:
            return self[:3] == created[:3]
        return len(self.arguments) == len(created.arguments) and all(
            f" {full}".endswith(f" {short}")
            for short, full in zip(self.arguments, created.arguments, strict=True)
        )


class _Effect(NamedTuple):
    """What a statement does to one object.

    Attributes:
        parent: The table of a new index, constraint or partition.
        uses: The words of a new object's definition, among which are the names that it depends on.
    """

    verb: Literal["create", "change", "drop", "unknown"]
    target: _Object = _Object("", "")
    is_optional: bool = False
    cascades: bool = False
    parent: str = ""
    uses: frozenset[str] = frozenset()


def find_self_removal(script: list[Statement], *, in_trial: bool = False) -> Statement | None:
    """Return the statement at which the script starts to remove all that it created, if it does nothing else.

    A trial sees what function calls did and what remains, so with `in_trial` neither counts.
    """
    if len(script) > _MAX_STATEMENTS or not any("DROP" in statement.shape for statement in script[1:]):
        return None
    alive: list[_Effect] = []
    created: set[tuple[str, str]] = set()
    dropped_first: set[tuple[str, str]] = set()
    first_removal = None
    for statement in script:
        for effect in _iter_effects(statement, alive, in_trial=in_trial):
            target = effect.target
            if effect.verb == "create":
                alive.append(effect)
                created.add((target.kind, target.name))
                first_removal = None
            elif effect.verb != "unknown" and any(_is_own(target, other) for other in reversed(alive)):
                if effect.verb == "drop":
                    alive = _remove(alive, effect)
                    first_removal = first_removal or statement
            elif effect.verb == "drop" and effect.is_optional and target.arguments is None:
                dropped_first.add((target.kind, target.name))
            else:
                return None
    return first_removal if (in_trial or all(map(_is_shared, alive))) and dropped_first <= created else None


def find_repeated_drop(up: list[Statement], down: list[Statement]) -> Statement | None:
    """Return the first of the drops that end `up`, if `down` drops one of their objects again."""
    tail = list(takewhile(lambda statement: _list_targets([statement], "drop"), reversed(up)))
    repeated = _list_targets(tail, "drop") & (_list_targets(down, "drop") - _list_targets(down, "create"))
    return tail[-1] if repeated and len(tail) < len(up) else None


def _list_targets(script: list[Statement], verb: str) -> set[tuple[str, ...]]:
    effects = (effect for statement in script for effect in _iter_effects(statement, [], in_trial=True))
    return {effect.target[:3] for effect in effects if effect.verb == verb}


def _is_shared(creation: _Effect) -> bool:
    """Return whether this only ensures that an extension or schema exists, which a down section leaves in place."""
    return creation.is_optional and creation.target.kind in ("extension", "schema")


def _is_own(target: _Object, creation: _Effect) -> bool:
    return target == creation.target if _is_shared(creation) else _belongs_to(target, creation.target)


def _normalize_token(token: Token) -> str:
    if token.kind == "identifier":
        name = token.text[1:-1]
        return name if re.fullmatch(r"[a-z_0-9]+", name) else f"Q{name.encode().hex()}"
    return "?" if token.kind == "string" else token.text.lower()


def _belongs_to(target: _Object, owner: _Object) -> bool:
    """Return whether `target` is `owner` or a part of it."""
    if owner.kind == "schema" and (target.table or target.name).startswith(f"{owner.name}."):
        return True
    return target.matches(owner) or (owner.kind == "table" and target.table == owner.name)


def _remove(alive: list[_Effect], drop: _Effect) -> list[_Effect]:
    """Return what remains after the drop. CASCADE removes a table's foreign keys and columns, but never the table."""
    dropped = drop.target

    def is_removed(effect: _Effect) -> bool:
        if dropped.matches(effect.target) or _belongs_to(effect.target, dropped):
            return True
        if dropped.kind.endswith(("table", "view")) and effect.parent == dropped.name:
            return True
        is_on_column = dropped.kind == "column" and effect.parent == dropped.table
        return dropped.name in effect.uses and (
            is_on_column or (drop.cascades and effect.target.kind != "table")
        )

    return [effect for effect in alive if not is_removed(effect)]


def _iter_effects(statement: Statement, alive: list[_Effect], *, in_trial: bool) -> Iterator[_Effect]:
    text = " ".join(map(_normalize_token, statement.tokens)).replace(" . ", ".").replace(" public.", " ")
    if _NEUTRAL_PATTERN.match(text) and not (alive and "search_path" in statement.text.lower()):
        return
    may_fire = _WRITE_PATTERN.match(text) and any(effect.target.kind == "trigger" for effect in alive)
    if not in_trial and (may_fire or _UNPREDICTABLE_PATTERN.match(text)):
        yield _Effect("unknown")
    elif match := _CREATE_PATTERN.fullmatch(text):
        target = _build_object(match["kind"] or "index", match["name"] or "", match["rest"] or text)
        found = (_ON_TABLE_PATTERN if target.kind == "index" else _PARTITION_PATTERN).search(text)
        parent = found["name"] if found else ""
        uses = frozenset(text.split()) - {target.name}
        yield _Effect("create", target, bool(match["optional"]), parent=parent, uses=uses)
    elif match := _DROP_PATTERN.fullmatch(text):
        for item in _split_list(match["names"]):
            name, _, rest = item.partition(" ")
            target = _build_object(match["kind"], name, rest)
            yield _Effect("drop", target, bool(match["optional"]), cascades=match["mode"] == "cascade")
    elif match := _ALTER_TABLE_PATTERN.fullmatch(text):
        yield from (_parse_action(match["name"], action) for action in _split_list(match["actions"]))
    elif match := _WRITE_PATTERN.fullmatch(text):
        columns = [item.partition(" ")[0] for item in _split_list(match["values"] or "")]
        yield from (_Effect("change", _Object("column", column, match["name"])) for column in columns)
    elif match := _ANNOTATION_PATTERN.fullmatch(text):
        yield _Effect("change", _build_object(match["kind"] or "table", match["name"], match["rest"]))
    else:
        yield _Effect("unknown")


def _parse_action(table: str, action: str) -> _Effect:
    match = _ACTION_PATTERN.fullmatch(action)
    if match is None:
        return _Effect("change", _Object("table", table))
    kind = match["kind"] or "column"
    name = match["name"]
    if not match["kind"] and name in ("primary", "foreign", "unique", "check", "exclude"):
        kind = "constraint"
    target = _Object(kind, name, table)
    if match["verb"] == "add":
        return _Effect("create", target, parent=table, uses=frozenset(action.split()) - {name})
    if match["verb"] == "drop":
        return _Effect("drop", target, bool(match["optional"]), cascades=action.endswith(" cascade"))
    return _Effect("change", target)


def _build_object(kind: str, name: str, rest: str) -> _Object:
    """Identify an object from its name and the text that follows the name."""
    on_table = _ON_TABLE_PATTERN.search(rest)
    table = on_table["name"] if on_table else ""
    if kind == "index":  # it is in the schema of its table
        return _Object(kind, "".join(table.rpartition(".")[:2]) + name)
    if kind in ("trigger", "policy"):
        return _Object(kind, name, table)
    if kind == "column":
        table, _, name = name.rpartition(".")
        return _Object(kind, name, table)
    if kind in ("function", "procedure") and rest.strip().startswith("("):
        arguments = (re.split(" (?:default|=) ", item)[0] for item in _split_list(rest.strip()[1:]))
        return _Object(kind, name, arguments=tuple(filter(None, arguments)))
    return _Object(kind, name)


def _split_list(text: str) -> list[str]:
    """Split at the commas outside parentheses, and stop at a parenthesis that closes the list."""
    items: list[list[str]] = [[]]
    depth = 0
    for word in text.split():
        depth += (word == "(") - (word == ")")
        if depth < 0:
            break
        if word == "," and not depth:
            items.append([])
        else:
            items[-1].append(word)
    return [" ".join(item) for item in items]
