"""A worker that registers a mock under a step's name calls nothing that the declaration names."""

import functools
from types import FunctionType
from typing import Any

import pytest
from temporalio import activity
from temporalio.exceptions import ApplicationError

from rescind import Repeat, idempotency_key, undoable, undoable_remote
from rescind._core.adapters._undoable import build_undoable_tools
from rescind.testing._existing_tests import add_plugin_everywhere
from tests.rescind.adapters.steps.app import SECOND, App, call, in_saga

pytestmark = pytest.mark.ci


class Provider:
    """Has the declared activity."""

    @activity.defn
    def charge(self) -> None:
        raise AssertionError


class Fake(Provider):
    """Overrides it."""

    @activity.defn
    def charge(self) -> None: ...


@pytest.mark.parametrize("mocks_lookup", [False, True])
async def test_only_mocks_run(app: App, mocks_lookup: bool) -> None:
    calls = []

    def define(name: str, kind: str) -> Any:
        def function(_: Any = None) -> None:
            calls.append(f"{kind} {name}")
            if name == "charge":
                raise ApplicationError("lost", non_retryable=True)

        function.__name__ = name
        return function

    real = {option: define(option, "real") for option in ("undo", "lookup", "system")}
    undoable(
        Provider.charge,
        **real,
        lookup_by_key=False,
        creates=True,
        undo_if_unsure=True,
        repeat=Repeat.LOOKED_UP,
        verify_within=SECOND,
    )
    names = ["charge", "undo", *["lookup"] * mocks_lookup]
    async with app.serve(*(activity.defn(define(name, "mock")) for name in names)):
        await app.run(in_saga(lambda: call("charge")))
    assert set(calls) == {f"mock {name}" for name in names}


async def test_step_without_its_lookup_is_not_repeated_or_reported_as_undone(app: App) -> None:
    calls = []

    @activity.defn(name="charge")
    async def other() -> None:
        calls.append("charge")
        if len(calls) > 1:
            raise ConnectionError

    undoable(
        Provider.charge,
        undo=lambda: calls.append("undo"),
        lookup=lambda: calls.append("lookup"),
        idempotent=False,
        lookup_by_key=False,
        creates=True,
    )
    async with app.serve(other):
        outcomes = [await app.run(in_saga(lambda: call("charge"), fail=True)) for _ in range(2)]
    assert (outcomes, calls) == (["UndoIncomplete"] * 2, ["charge"] * 2)


def test_bound_or_decorated_activity_is_no_mock_but_an_override_is() -> None:
    undoable(
        Provider.charge,
        undo=lambda: None,
        lookup=lambda: None,
        idempotent=False,
        lookup_by_key=False,
        creates=True,
    )
    bound = Provider().charge
    functions = (bound, functools.wraps(bound)(lambda: None), Fake().charge)
    assert [bool(build_undoable_tools([each])[0].lookup) for each in functions] == [True, True, False]


async def fixed(_user: str) -> str:
    return "pay_123"


async def computed(user: str) -> str:
    return f"pay_{len(user)}00"


async def real(user: str) -> str:
    raise AssertionError(user)


async def real_with_key(_user: str) -> str:
    return idempotency_key()


@pytest.mark.parametrize(
    ("declared", "mock", "effect_id", "second_user", "is_shared"),
    [
        (real, fixed, None, "ada", False),
        (real, fixed, lambda _, payment: payment, "ada", True),
        (real, fixed, lambda _, payment: payment, "bob", False),
        (real_with_key, fixed, lambda _, payment: payment, "ada", False),
        (real_with_key, computed, None, "ada", False),
        (None, fixed, None, "ada", False),
        (real, fixed, lambda args, _: args[0], "ada", True),
        (real, computed, None, "ada", True),
    ],
)
async def test_only_a_fixed_id_or_a_key_keeps_two_mocked_calls_apart(
    app: App, declared, mock, effect_id, second_user, is_shared
) -> None:
    """Without a declared activity, the step is a remote one."""
    undone = []

    def define(function: Any) -> Any:
        return activity.defn(name="pay")(FunctionType(function.__code__, globals()))

    @activity.defn
    async def repay(result: str) -> None:
        undone.append(result)

    options = {"undo_args": lambda _, result: [result], "idempotent": True, "effect_id": effect_id}
    options |= {"undo_idempotent": False, "creates": True}
    if declared:
        undoable(define(declared), undo=repay, **options)
    else:
        undoable_remote("pay", task_queue=app.queue, undo="repay", **options)
    with add_plugin_everywhere(app.dsn):
        async with app.serve(define(mock), repay, tools=None):
            pay = functools.partial(call, "pay", task_queue=app.queue, schedule_to_close_timeout=60 * SECOND)
            payment = await app.run(in_saga(lambda: pay("ada"), fail=False))
            outcome = await app.run(in_saga(lambda: pay(second_user), fail=True))
    assert (outcome, undone) == (("UndoIncomplete", []) if is_shared else ("Later", [payment]))
