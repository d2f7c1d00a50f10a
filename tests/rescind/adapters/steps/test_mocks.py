"""A worker that registers a mock under a step's name calls nothing that the declaration names."""

import functools
from typing import Any

import pytest
from temporalio import activity
from temporalio.exceptions import ApplicationError

from rescind import Repeat, undoable
from rescind._core.adapters._undoable import build_undoable_tools
from rescind.testing._existing_tests import add_plugin_everywhere
from tests.rescind.adapters.steps.app import SECOND, App, call, in_saga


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
    undoable(Provider.charge, **real, undo_if_unsure=True, repeat=Repeat.LOOKED_UP, verify_within=SECOND)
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

    undoable(Provider.charge, undo=lambda: calls.append("undo"), lookup=lambda: calls.append("lookup"))
    async with app.serve(other):
        outcomes = [await app.run(in_saga(lambda: call("charge"), fail=True)) for _ in range(2)]
    assert (outcomes, calls) == (["UndoIncomplete"] * 2, ["charge"] * 2)


def test_bound_or_decorated_activity_is_no_mock_but_an_override_is() -> None:
    undoable(Provider.charge, undo=lambda: None, lookup=lambda: None)
    bound = Provider().charge
    functions = (bound, functools.wraps(bound)(lambda: None), Fake().charge)
    assert [bool(build_undoable_tools([each])[0].lookup) for each in functions] == [True, True, False]


@pytest.mark.ci
@pytest.mark.parametrize(
    ("options", "returns", "is_shared"),
    [
        ({"idempotent": True}, "pay_123", False),
        ({"idempotent": True, "lookup": lambda _: None, "lookup_by_key": True}, "pay-ada", False),
        ({"idempotent": False, "effect_id": lambda _, payment: payment}, "pay_123", False),
        ({"idempotent": True, "effect_id": lambda _, member: member}, "member_123", True),
        ({"idempotent": True, "effect_id": lambda args, _: len(args.user)}, "member_123", True),
        ({"idempotent": True}, "staff/ada", True),
    ],
)
async def test_fixed_id_is_one_effect_only_if_the_provider_would_repeat_it(
    app: App, options, returns, is_shared
) -> None:
    undone = []

    @activity.defn(name="add")
    async def real(user: str) -> str:
        raise AssertionError(user)

    @activity.defn(name="add")
    async def mock(_user: str) -> str:
        return returns

    @activity.defn
    async def remove(result: str) -> None:
        undone.append(result)

    undoable(real, undo=remove, undo_args=lambda _, result: [result], **options)
    with add_plugin_everywhere(app.dsn):
        async with app.serve(mock, remove, tools=None):
            outcomes = [
                await app.run(in_saga(lambda: call("add", "ada"), fail=fail)) for fail in (False, True)
            ]
    assert (outcomes, undone) == (
        [returns, "UndoIncomplete" if is_shared else "Later"],
        [returns] * (not is_shared),
    )
