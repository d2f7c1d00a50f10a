"""A declaration is refused while it leaves a dangerous question open, and accepted with any answer to it."""

import re
from datetime import timedelta
from typing import Any

import httpx
import pytest
from temporalio import activity

import rescind
from rescind import NON_RETRYABLE, Repeat, Risk, ToolRefused, idempotency_key, undoable, undoable_remote
from rescind._core.adapters._remote import REMOTE_DECLARATIONS
from rescind._core.adapters._undoable import UNDOABLE_ACTIVITIES
from rescind.agents import undoable_tool
from rescind.sql import undoable_transaction
from tests.rescind.adapters.steps.conftest import isolated_declarations  # noqa: F401  (an autouse fixture)


@activity.defn
async def write(name: str, value: str) -> str:
    """Write a record."""
    return f"{name}={value}"


async def erase(name: str) -> None: ...


async def erase_with_key(name: str) -> str:
    return idempotency_key()


@activity.defn
async def find_by_name(name: str) -> str | None: ...


@activity.defn
async def find_by_key() -> str | None:
    return idempotency_key()


async def find_by_name_or_key(name: str) -> str | None:
    return name or idempotency_key()


async def find_only_record() -> str | None: ...


@activity.defn
async def find_by_value(value: str) -> str | None: ...


@activity.defn
async def find_by_position(value: str, /) -> str | None: ...


async def read_value(name: str) -> str: ...


def insert(_db: Any, name: str, value: str) -> None: ...


def delete(_db: Any, name: str) -> None: ...


class ClientError(Exception):
    """An application's decline, which has the name of a catch-all."""


def local(**options: Any) -> None:
    undoable(write, **{"undo": erase} | options)


def tool(**options: Any) -> None:
    undoable_tool(write, **{"undo": erase, "failed_if": lambda _: False} | options)


def remote(**options: Any) -> None:
    undoable_remote(write, **{"undo": "erase"} | options)


def database(**options: Any) -> None:
    undoable_transaction(lambda: None, insert, undo=delete, **options)


QUESTIONS = {
    "call": "whether the call can be repeated",
    "undo": "whether the undo can be repeated",
    "rows": "for a plain insert",
    "write": "so that its undo cannot remove",
    "lookup": "what its lookup can find",
    "name": "needs the record's name",
    "position": "arguments by position",
    "catch_all": "can also raise after its write",
}


def list_problems(declare: Any, options: dict[str, Any]) -> list[str]:
    """Return the name of each open question, and the text of any other problem."""
    try:
        declare(**options)
    except ToolRefused as error:
        problems = error.problems
    else:
        problems = []
    assert len(UNDOABLE_ACTIVITIES) + len(REMOTE_DECLARATIONS) == (0 if problems else 1)
    return [next((name for name in QUESTIONS if QUESTIONS[name] in text), text) for text in problems]


CALL, UNDO, WRITE = {"idempotent": False}, {"undo_idempotent": False}, {"creates": True}
ALL = CALL | UNDO | WRITE
IDEMPOTENT, KEYED_UNDO = {"idempotent": True}, {"undo": erase_with_key}
UNNAMED = {"lookup": find_by_name, "lookup_by_key": False}
EFFECT_ID = {"effect_id": lambda args, _: args.name}
BY_NAME = UNNAMED | EFFECT_ID
RESOURCE = {"acts_on": ("records/{name}",)}
STATE, LOCK = RESOURCE | {"state": read_value}, RESOURCE | {"lock": True}
IRREVERSIBLE = {"undo": None, "risk": Risk.HIGH}

CASES = {
    "call": [
        (local, UNDO | WRITE, "call"),
        (local, BY_NAME, "call"),
        (local, STATE, "call"),
        (local, ALL, ""),
        (local, UNDO | WRITE | {"repeat": Repeat.NEVER}, ""),
        (remote, UNDO | WRITE, "call"),
        (remote, ALL, ""),
        (tool, UNDO | WRITE, ""),  # an agent's tool is not idempotent by default
    ],
    "undo": [
        *(
            case
            for declare in (local, tool)
            for case in [
                (declare, CALL | WRITE, "undo"),
                (declare, IDEMPOTENT | WRITE, "undo"),
                (declare, CALL | WRITE | KEYED_UNDO, "undo"),
                (declare, IDEMPOTENT | WRITE | KEYED_UNDO, ""),
                (declare, CALL | WRITE | {"undo_idempotent": True}, ""),
                (declare, CALL | WRITE | {"undoes_remainder": True}, ""),
                (declare, CALL | BY_NAME, ""),
                (declare, CALL | STATE, ""),
            ]
        ),
        (local, IDEMPOTENT | WRITE | {"undo": "erase_with_key"}, "undo"),
        (local, WRITE | KEYED_UNDO | {"repeat": Repeat.DEDUPLICATED}, ""),
        (remote, IDEMPOTENT | WRITE, "undo"),
        (remote, IDEMPOTENT | EFFECT_ID | {"lookup": "find"}, "undo"),
        (remote, CALL | WRITE | {"undoes_remainder": True}, ""),
    ],
    "write": [
        *(
            (declare, CALL | UNDO | options, expected)
            for declare in (local, tool, remote)
            for options, expected in [
                ({}, "write"),
                ({"creates": False}, "write"),
                (RESOURCE, "write"),
                (LOCK, "write"),
                (RESOURCE | {"detect_conflicts": True}, "write"),
                (EFFECT_ID, "write"),
                (LOCK | WRITE, ""),
                (RESOURCE | {"detect_conflicts": False}, ""),
            ]
        ),
        (local, CALL | RESOURCE | BY_NAME, ""),
        (tool, RESOURCE | BY_NAME, "write"),
        (tool, RESOURCE | BY_NAME | WRITE, ""),
        (database, {}, "rows"),
        (database, RESOURCE, "rows"),
        (database, LOCK, ""),
        (database, RESOURCE | {"detect_conflicts": True}, ""),
        (database, {"detect_conflicts": False}, ""),
        (database, EFFECT_ID, ""),
        (database, WRITE, ""),
    ],
    "lookup": [
        *(
            (declare, CALL | options, expected)
            for declare in (local, tool)
            for options, expected in [
                ({"lookup": find_by_name}, "lookup"),
                ({"lookup": find_by_name_or_key}, "lookup"),
                ({"lookup": find_only_record}, "lookup"),
                ({"lookup": find_by_key}, ""),
                ({"lookup": find_only_record, "lookup_by_key": True}, ""),
            ]
        ),
    ],
    "name": [
        *(
            (declare, CALL | UNDO | UNNAMED | options, expected)
            for declare in (local, remote)
            for options, expected in [
                ({}, "name"),
                (RESOURCE, "name"),
                (RESOURCE | {"detect_conflicts": True}, "name"),
                (EFFECT_ID, ""),
                (LOCK, ""),  # the options of `CreateNamed`
                (WRITE, ""),
                ({"detect_conflicts": False}, ""),
                ({"retired": True}, ""),
            ]
        ),
        (tool, UNNAMED, "name"),
        (local, UNNAMED | IRREVERSIBLE, ""),
        (remote, CALL | UNDO | {"lookup": "find"}, "name"),  # a remote lookup is by name by default
    ],
    "position": [
        (local, CALL | BY_NAME | {"lookup": find_by_value}, "position"),
        (local, CALL | STATE | {"state": find_by_value}, "position"),
        (local, CALL | BY_NAME | {"lookup": find_by_position}, ""),
        (remote, ALL | {"lookup": find_by_value}, "position"),
        (remote, ALL | {"lookup": find_by_position}, ""),
        (remote, ALL | {"lookup": "find_by_value"}, ""),
        (tool, BY_NAME | {"lookup": find_by_value}, ""),  # it receives the arguments by name
    ],
    "catch_all": [
        *(
            (declare, answers | {option: [listed]}, expected)
            for declare, answers, option in [
                (local, ALL, "rejected"),
                (local, ALL, "refused"),
                (remote, ALL, "rejected"),
                (remote, ALL, "refused"),
                (tool, ALL, "refused"),
                (database, WRITE, "rejected"),
            ]
            for listed, expected in [
                (Exception, "catch_all"),
                (httpx.HTTPError, "catch_all"),
                ("ClientError", "catch_all"),
                (ClientError, ""),
                ("CardDeclined", ""),
            ]
        ),
        (local, ALL | {"rejected": ["CardDeclined", OSError, "APIError"]}, "catch_all catch_all"),
        (local, ALL | {"rejected": NON_RETRYABLE}, ""),
        (tool, ALL | {"refused": ["ModelRetry"]}, "catch_all"),
    ],
    "exempt": [
        (local, {"retired": True, "lookup": find_by_value, "rejected": [Exception]}, ""),
        (remote, {"retired": True, "rejected": ["ClientError"]}, ""),
        (database, {"retired": True}, ""),
        (local, IRREVERSIBLE, ""),
        (tool, IRREVERSIBLE, ""),
        (remote, IRREVERSIBLE | CALL, ""),
        (remote, IRREVERSIBLE, "call"),
        (local, IRREVERSIBLE | {"lookup": find_by_name, "rejected": [Exception]}, "lookup catch_all"),
    ],
    "several": [
        (local, {}, "call write"),
        (local, {"lookup": find_by_value, "refused": [Exception]}, "call lookup position catch_all"),
        (tool, {"refused": [Exception]}, "write catch_all"),
        (remote, {"rejected": [Exception]}, "call write catch_all"),
        (database, {"rejected": [Exception]}, "rows catch_all"),
    ],
}


@pytest.mark.parametrize(
    ("declare", "options", "expected"),
    [
        pytest.param(declare, options, expected, id=f"{subject}-{declare.__name__}-{','.join(options)}")
        for subject, cases in CASES.items()
        for declare, options, expected in cases
    ],
)
def test_declaration_is_registered_only_without_an_open_question(
    declare: Any, options: dict[str, Any], expected: str
) -> None:
    assert list_problems(declare, options) == expected.split()


@pytest.mark.parametrize(
    ("declare", "questions"),
    [(local, "call write"), (tool, "write"), (remote, "call write"), (database, "rows")],
)
@pytest.mark.parametrize(
    ("mistake", "option"),
    [
        ({"undo_args": lambda args: [args]}, "undo_args"),
        ({"undo_timeout": timedelta(0)}, "timeout"),
    ],
    ids=["in the options", "in the built tool"],
)
def test_one_error_lists_a_mistake_with_the_open_questions(
    declare: Any, questions: str, mistake: dict[str, Any], option: str
) -> None:
    first, *others = list_problems(declare, mistake)
    assert (option in first, others) == (True, questions.split())


@pytest.mark.parametrize("declare", [local, tool, remote])
@pytest.mark.parametrize("option", ["idempotent", "undo_idempotent", "creates"])
def test_answer_must_be_true_or_false(declare: Any, option: str) -> None:
    [problem] = list_problems(declare, ALL | {option: "no"})
    assert option in problem


def list_kinds(declare: Any, **options: Any) -> list[Any]:
    """Return the kinds that a refusal offers."""
    with pytest.raises(ToolRefused) as refused:
        declare(**options)
    names = {name: getattr(rescind, name) for name in rescind.__all__} | globals() | {"read": read_value}
    return [eval(kind, names) for kind in re.findall(r"(?m)^ +writes=(.*?) +#", str(refused.value))]


async def restore(name: str, old: str) -> None: ...


@pytest.mark.parametrize(("declare", "count"), [(local, 5), (tool, 5), (remote, 4)])
def test_each_kind_that_a_refusal_offers_is_accepted(declare: Any, count: int) -> None:
    kinds = list_kinds(declare)
    assert len({type(kind) for kind in kinds}) == count
    for kind in kinds:
        options = {"undo": restore} if isinstance(kind, rescind.Overwrite) else {}
        if declare is remote and isinstance(kind, rescind.Create | rescind.Increment):
            options = {"lookup_by_key": True}
        assert list_problems(declare, CALL | options | {"writes": kind}) == []
        UNDOABLE_ACTIVITIES.clear()
        REMOTE_DECLARATIONS.clear()


@pytest.mark.parametrize("declare", [local, remote])
def test_lookup_by_name_is_offered_the_named_kinds_with_that_lookup(declare: Any) -> None:
    kinds = list_kinds(declare, **CALL | UNNAMED)
    assert [(type(kind), kind.lookup) for kind in kinds] == [
        (rescind.CreateNamed, find_by_name),
        (rescind.GetOrCreate, find_by_name),
    ]


def test_agents_tool_cannot_be_retired_past_the_questions() -> None:
    with pytest.raises(ToolRefused, match="retired"):
        undoable_tool(write, undo=erase, retired=True)
