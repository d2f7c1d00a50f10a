"""An author sees what each parameter of a compensation receives, and one that looks misnamed is refused."""

import inspect
import json
from contextlib import nullcontext
from typing import Any, NewType

import pytest
import typer
from pydantic import BaseModel
from temporalio import activity

from rescind import Risk, ToolRefused, undoable, undoable_remote
from rescind._core.adapters._remote import REMOTE_DECLARATIONS
from rescind._core.adapters._undoable import build_undoable_tools
from rescind.cli import tools_command
from rescind.sql import undoable_transaction
from tests.rescind.adapters.steps.conftest import isolated_declarations  # noqa: F401  (an autouse fixture)
from tests.rescind.toy_world import MAKE_THING
from tests.support.commands import invoke

STATED = {"idempotent": True, "undo_idempotent": True, "creates": True}

OrderId = NewType("OrderId", str)


class Order(BaseModel):
    """An argument that no ID can stand for."""

    item: str


def define(name: str, returns: Any = None, /, **parameters: Any) -> Any:
    async def function(*_: Any) -> Any: ...

    function.__name__ = function.__qualname__ = name
    kind = inspect.Parameter.POSITIONAL_OR_KEYWORD
    function.__signature__ = inspect.Signature([inspect.Parameter(each, kind) for each in parameters])
    function.__annotations__ = {**parameters, "return": returns}
    return activity.defn(function)


@pytest.mark.parametrize(
    ("argument", "parameter"),
    [
        ("account", "account_id"),
        ("account_id", "account"),
        ("account_id", "accountId"),
        ("account_number", "account_id"),
        ("account", "acount"),
        ("user", "username"),
    ],
)
def test_parameter_that_resembles_an_unused_argument_is_refused(argument: str, parameter: str) -> None:
    do, undo = define("debit", int, **{argument: int}), define("credit", **{parameter: int})
    with pytest.raises(ToolRefused, match=f"{parameter!r}.*{argument!r}"):
        undoable(do, undo=undo, **STATED)


@pytest.mark.parametrize(
    ("arguments", "returns", "parameters"),
    [
        ({"order": str, "amount": int}, str, {"payment": str, "amount": int}),
        ({"order": Order}, str, {"order_id": str}),
        ({"order": dict}, int, {"order_id": int}),
        ({"order": str}, OrderId, {"order_id": OrderId}),
        ({"order": str}, str, {"order": str, "order_id": str}),
        ({"payment_method": str}, str, {"payment_id": str}),
        ({"bucket_name": str}, str, {"bucket_id": str}),
        ({"user": str, "email": str}, str, {"user": str, "old_email": str}),
        ({"key": str}, str, {"id": str}),
    ],
)
def test_common_correct_pair_is_accepted(arguments: Any, returns: Any, parameters: Any) -> None:
    assert undoable(define("do", returns, **arguments), undo=define("undo", **parameters), **STATED)


def declare_remote(**options: Any) -> None:
    undoable_remote(
        define("debit", int, account=int, cents=int),
        undo=define("credit", account_id=int),
        **STATED,
        **options,
    )


def declare_transaction(**options: Any) -> None:
    def debit(_db: Any, account: int, cents: int) -> int: ...

    def credit(_db: Any, account_id: int) -> None: ...

    undoable_transaction(lambda: None, debit, undo=credit, detect_conflicts=False, **options)


def declare_by_name(**options: Any) -> None:
    undoable(do := define("debit", int, account=int), undo="credit", **STATED, **options)
    build_undoable_tools([do, define("credit", account_id=int)])


@pytest.mark.parametrize("declare", [declare_remote, declare_transaction, declare_by_name])
@pytest.mark.parametrize("is_stated", [False, True])
def test_every_kind_of_step_is_refused_unless_it_has_undo_args(declare: Any, *, is_stated: bool) -> None:
    with nullcontext() if is_stated else pytest.raises(ToolRefused, match=r"'account_id'.*'account'"):
        declare(**{"undo_args": lambda _, result: [result]} if is_stated else {})


def test_tools_command_shows_each_binding() -> None:
    def refund(payment: str, reason: str = "rollback", amount: int = 0) -> None: ...

    undoable_remote("reserve", undo="release", parameters=["sku"], **STATED)
    tools = [
        undoable(define("charge", str, order=str, amount=int), undo=refund, **STATED),
        undoable(
            define("hold", str), undo=define("free", seat=str), undo_args=lambda _, result: [result], **STATED
        ),
        undoable(define("mail"), undo=None, risk=Risk.HIGH),
        REMOTE_DECLARATIONS["remote.reserve"].tool,
        MAKE_THING,
    ]
    tools_command(app := typer.Typer(), lambda: tools)
    listed = {each["name"]: each["undo_bindings"] for each in json.loads(invoke(app, "--json").out)}
    assert {name: [tuple(each.values()) for each in bindings] for name, bindings in listed.items()} == {
        "activity.charge": [
            ("payment", "result", None),
            ("reason", "default", None),
            ("amount", "argument", "amount"),
        ],
        "activity.hold": [("seat", "undo_args", None)],
        "activity.mail": [],
        "remote.reserve": [("*", "argument", "sku")],
        "toy.make_thing": [("receipt", "receipt", None)],
    }
    text = invoke(app, environment={"COLUMNS": "200"}).out
    assert "payment <- result, reason <- default, amount <- argument amount" in text
    assert "receipt <- request, result and before-image" in text
