"""A declaration is refused while it leaves a dangerous question open, and accepted with any answer to it."""

import re
from datetime import timedelta
from typing import Any

import httpx
import pytest
from temporalio import activity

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


async def find_by_name(name: str) -> str | None: ...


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
    "write": "so that its undo cannot remove",
    "rows": "whether sagas can share",
    "lookup": "what the lookup can find",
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
BY_NAME = {"lookup": find_by_name, "lookup_by_key": False}
RESOURCE = {"acts_on": ("records/{name}",)}
STATE, LOCK = RESOURCE | {"state": read_value}, RESOURCE | {"lock": True}
EFFECT_ID = {"effect_id": lambda args, _: args.name}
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
        (remote, IDEMPOTENT | {"lookup": "find"}, "undo"),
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
        (remote, CALL | UNDO | RESOURCE | {"lookup": "find"}, ""),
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
        (remote, CALL | UNDO | {"lookup": "find"}, ""),  # a remote lookup is by name by default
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
        (local, {}, "call undo write"),
        (local, {"lookup": find_by_value, "refused": [Exception]}, "call lookup position catch_all"),
        (tool, {"refused": [Exception]}, "undo catch_all write"),
        (remote, {"rejected": [Exception]}, "call undo catch_all write"),
        (database, {"rejected": [Exception]}, "catch_all rows"),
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
    [(local, "call undo write"), (tool, "undo write"), (remote, "call undo write"), (database, "rows")],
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


def list_examples(declare: Any, **options: Any) -> list[str]:
    with pytest.raises(ToolRefused) as refused:
        declare(**options)
    return re.findall(r"^ +(undoable\w*\(.*)$", str(refused.value), re.MULTILINE)


@pytest.mark.parametrize("declare", [local, tool, remote])
@pytest.mark.parametrize("index", range(4), ids=["new record", "counter", "get-or-create", "overwrite"])
def test_example_for_each_kind_of_write_is_accepted(declare: Any, index: int) -> None:
    examples = list_examples(declare)
    assert len(examples) == 4
    # No answer about returned errors is safe to copy, so the examples leave that question to the author.
    eval(examples[index].replace("undoable_tool(write,", "undoable_tool(write, failed_if=lambda _: False,"))
    assert len(UNDOABLE_ACTIVITIES) + len(REMOTE_DECLARATIONS) == 1


@pytest.mark.parametrize("index", range(4))
def test_example_for_a_nexus_operation_is_accepted(index: int) -> None:
    eval(list_examples(lambda **options: remote(service="Records", parameters=["input"], **options))[index])
    assert [each.service for each in REMOTE_DECLARATIONS.values()] == ["Records"]


def test_agents_tool_cannot_be_retired_past_the_questions() -> None:
    with pytest.raises(ToolRefused, match="retired"):
        undoable_tool(write, undo=erase, retired=True)


def test_remote_examples_name_the_arguments_that_they_read() -> None:
    """A remote step's functions first run after its call, so acceptance alone would not show this."""
    *_, get_or_create, overwrite = list_examples(remote)
    eval(get_or_create)
    built = REMOTE_DECLARATIONS.pop("remote.write").tool
    assert built.effect_id(built.request_type(name="ada"), built.result_type(value="id-1")) == "ada"
    eval(overwrite)
    arguments = REMOTE_DECLARATIONS["remote.write"].derive_undo_arguments(
        {"name": "a", "value": "new"}, "old"
    )
    assert arguments == ["a", "new", "old"]
