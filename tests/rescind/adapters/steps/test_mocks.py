"""A worker that registers a mock under a step's name calls nothing that the declaration names."""

import functools
from typing import Any

import pytest
from temporalio import activity
from temporalio.exceptions import ApplicationError

from rescind import Repeat, ToolRefused, undoable
from rescind._core.adapters._undoable import build_undoable_tools
from tests.rescind.adapters.steps.app import SECOND, App, call, in_saga


class Provider:
    """Has the declared activity."""

    @activity.defn
    def charge(self) -> None:
        raise AssertionError


class Regional(Provider):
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


def test_mock_needs_a_mock_of_the_compensation() -> None:
    undoable(Provider.charge, undo=lambda: None)
    with pytest.raises(ToolRefused):
        build_undoable_tools([activity.defn(name="charge")(lambda: None)])


def test_bound_decorated_or_overridden_activity_is_no_mock() -> None:
    undoable(Provider.charge, undo=lambda: None, lookup=lambda: None)
    bound = Provider().charge
    for function in (bound, Regional().charge, functools.wraps(bound)(lambda: None)):
        assert build_undoable_tools([function])[0].lookup
