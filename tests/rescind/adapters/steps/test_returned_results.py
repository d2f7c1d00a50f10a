"""A call or an undo that returns is judged by `failed_if`, `undo_failed_if` or `state`."""

import asyncio
import uuid
from collections import Counter
from functools import cached_property
from typing import Any

import pytest
from pydantic import BaseModel, Field, SecretStr
from temporalio import activity
from temporalio.exceptions import ActivityError

from rescind import Call, Saga, get_saga_report, undoable
from rescind._core.adapters._result_checks import StateCheck
from rescind._core.adapters._signature import AdaptedSignature
from rescind._core.recovery._preview_workflow import PreviewUndoInput, preview_undo
from tests.rescind.adapters.steps.app import App, call, get_outcome, in_saga, pause, then_pause
from tests.support.cases import one_quick

pytestmark = pytest.mark.ci

ACTS_ON = ("notes/{name}",)


def is_error(result: str) -> bool:
    return result.startswith("Error")


class Notes:
    """A provider whose behaviour depends on a note's name."""

    def __init__(self) -> None:
        self.texts = {"taken": "theirs"}
        self.adds, self.deletes = Counter[str](), Counter[str]()

    def add(self, name: str) -> Any:
        self.adds[name] += 1
        if name == "lost request":
            raise ConnectionError
        if name in self.texts:
            return "Error: exists"
        self.texts[name] = "ours"
        if name == "lost response":
            raise ConnectionError
        return None if name == "odd" else "saved"

    def delete(self, name: str) -> str:
        self.deletes[name] += 1
        if name == "locked":
            return "Error: locked"
        self.texts.pop(name, None)
        return "deleted"

    def declare(self, *, is_async: bool, **options: Any) -> Any:
        async def add(name: str) -> Any:
            return self.add(name)

        def add_blocking(name: str) -> Any:
            return self.add(name)

        async def delete(name: str) -> str:
            return self.delete(name)

        do = activity.defn(name="add")(add if is_async else add_blocking)
        stated = {} if "state" in options else {"undo_idempotent": True, "creates": True}
        undoable(do, undo=delete if is_async else self.delete, **stated | options)
        return do


async def roll_back(app: App, notes: Notes, name: str) -> tuple[Any, ...]:
    """Add a note in a saga that fails. Return what the caller saw, the step's state and its grade."""
    seen: list[Any] = []

    async def body() -> None:
        try:
            seen.append(await call("add", name))
        except ActivityError:
            seen.append("raised")
        await call("edit", name)

    handle = await app.start(in_saga(body, fail=True))
    await get_outcome(handle)
    (step,) = (await get_saga_report(handle)).steps
    assert (step.error or "").startswith("conflict") == (name == "edited")
    return seen[-1], step.state, step.restoration and step.restoration.grade, notes.texts.get(name)


BY_RESULT = {
    "new": ("saved", "undone", "unverified", None),
    "taken": ("Error: exists", "absent", None, "theirs"),
    "locked": ("saved", "stuck", None, "ours"),
    "odd": ("raised", "in_doubt", None, "ours"),
    "lost response": ("raised", "in_doubt", None, "ours"),
}
BY_STATE = {
    "new": ("saved", "undone", "unverified", None),
    "edited": ("saved", "stuck", None, "theirs"),
    "lost request": ("raised", "in_doubt", None, None),
    "lost response": ("Error: exists", "undone", "unverified", None),
}


@pytest.mark.parametrize(
    ("given", "is_async", "expected"),
    [
        (["failed_if", "undo_failed_if"], True, BY_RESULT),
        pytest.param(["state"], False, BY_STATE, marks=pytest.mark.release),
    ],
    ids=["by result", "by state"],
)
async def test_rollback_follows_the_contract(
    app: App, given: list[str], expected: dict[str, Any], *, is_async: bool
) -> None:
    notes = Notes()

    @activity.defn
    async def edit(name: str) -> None:
        if name == "edited":
            notes.texts[name] = "theirs"

    options = {"failed_if": is_error, "undo_failed_if": is_error, "state": notes.texts.get}
    add = notes.declare(
        is_async=is_async, idempotent=True, acts_on=ACTS_ON, **{name: options[name] for name in given}
    )
    async with app.serve(add, edit, cache=100):
        outcomes = await asyncio.gather(*(roll_back(app, notes, name) for name in expected))
    assert dict(zip(expected, outcomes, strict=True)) == expected
    assert set(notes.deletes) <= {"new", "locked", "lost response"}
    assert set(notes.deletes.values()) <= {1}


@pytest.mark.release
async def test_dry_run_compares_the_state(app: App) -> None:
    notes = Notes()
    add = notes.declare(is_async=True, state=notes.texts.get, acts_on=ACTS_ON, idempotent=True)

    async def body() -> list[tuple[bool, bool]]:
        async with Saga(key="notes") as saga:
            await asyncio.gather(call(add, "kept"), call(add, "edited"))
            await saga.commit()
        await pause()
        preview = await preview_undo(PreviewUndoInput(saga=saga.report().saga), activity_id=None)
        return [(step.is_checked, step.conflict) for step in preview.steps]

    async with app.serve(add, cache=100):
        handle = await app.start_paused(body)
        notes.texts["edited"] = "theirs"
        await handle.signal("resume")
        assert sorted(await handle.result()) == [[True, False], [True, True]]


async def test_state_keeps_a_note_that_another_saga_commits_during_the_call(app: App) -> None:
    """The saga that fails reads the state before the other writes, whichever of them began first."""
    notes: dict[str, str] = {}
    turns = {"first": ("loser", "winner"), "second": ("winner", "loser")}
    entered = {(name, who): asyncio.Event() for name in turns for who in turns[name]}
    allowed = {key: asyncio.Event() for key in entered}

    @activity.defn
    async def add(name: str, who: str) -> str:
        entered[name, who].set()
        await allowed[name, who].wait()
        return "saved" if notes.setdefault(name, who) == who else "Error: exists"

    async def race(name: str) -> tuple[Any, Any]:
        handles = {}
        for who in turns[name]:
            body = in_saga(lambda who=who: call(add, name, who), fail=who == "loser")
            handles[who] = await app.start(body)
            await entered[name, who].wait()
        allowed[name, "winner"].set()
        won = await get_outcome(handles["winner"])
        allowed[name, "loser"].set()
        return won, await get_outcome(handles["loser"])

    undoable(
        add,
        undo=lambda name: notes.pop(name),  # noqa: PLW0108  (names the parameter)
        state=lambda name: notes.get(name),  # noqa: PLW0108  (takes only the first argument)
        acts_on=ACTS_ON,
        idempotent=True,
    )
    async with app.serve(add, cache=100):
        outcomes = await asyncio.gather(*map(race, turns))
    assert (outcomes, notes) == ([("saved", "UndoIncomplete")] * 2, dict.fromkeys(turns, "winner"))


@pytest.mark.release
async def test_state_keeps_a_shared_effect_and_lets_an_undone_one_be_made_again(app: App) -> None:
    ids: dict[str, str] = {}

    @activity.defn
    async def ensure(name: str) -> str:
        return ids.setdefault(name, "cus_123")

    undoable(
        ensure,
        undo=lambda _id: ids.clear(),
        undo_args=lambda _, result: [result],
        state=ids.get,
        acts_on=ACTS_ON,
        idempotent=True,
    )
    async with app.serve(ensure, cache=100):
        assert (await app.run(in_saga(lambda: call(ensure, "ada"), fail=True)), ids) == ("Later", {})
        handle = await app.start_paused(in_saga(then_pause(lambda: call(ensure, "ada")), fail=True))
        await app.run(in_saga(lambda: call(ensure, "ada")))
        await handle.signal("resume")
        assert (await get_outcome(handle), ids) == ("UndoIncomplete", {"ada": "cus_123"})


@pytest.mark.release
async def test_state_does_not_repeat_a_call_that_is_not_idempotent(app: App) -> None:
    notes = Notes()
    add = notes.declare(is_async=True, state=notes.texts.get, acts_on=ACTS_ON, idempotent=False)
    async with app.serve(add, cache=100):
        outcome = await app.run(in_saga(lambda: call(add, "lost request")))
    assert (outcome, notes.adds) == ("UndoIncomplete", {"lost request": 1})


@pytest.mark.parametrize("option", one_quick(["undo_failed_if", "state"]))
async def test_own_call_of_a_failing_undo_gets_its_value_and_the_step_is_stuck(app: App, option: str) -> None:
    notes, seen = Notes(), list[str]()

    @activity.defn
    async def add(name: str) -> str:
        return notes.add(name)

    @activity.defn
    async def delete(name: str) -> str:
        return notes.delete(name)

    async def body() -> None:
        await call(add, "locked")
        seen.append(await call(delete, "locked"))

    check: dict[str, Any] = {option: notes.texts.get if option == "state" else is_error}
    undoable(add, undo=delete, acts_on=ACTS_ON, idempotent=True, undo_idempotent=True, creates=True, **check)
    async with app.serve(add, delete, cache=100):
        handle = await app.start(in_saga(body))
        assert await get_outcome(handle) == "UndoIncomplete"
        (step,) = (await get_saga_report(handle)).steps
    assert (seen[-1], step.state, notes.deletes) == ("Error: locked", "stuck", {"locked": 1})


class Account(BaseModel):
    """A state whose serializer hides both fields."""

    password: SecretStr = SecretStr("old")
    hint: str = Field(default="old", exclude=True)


async def digest(state: Any) -> Any:
    def change(name: str, region: str = "eu") -> None: ...

    signature = AdaptedSignature(change, "change")
    check = StateCheck(lambda _name, region: {region: state}, signature, confirms_success=False)
    request = Call[Any].model_construct(request=signature.request_type(name="a"))
    return (await check.look_up(request)).observed


async def test_digest_sees_hidden_fields_and_ignores_the_order_of_any_keys() -> None:
    accounts = Account(), Account(password=SecretStr("new")), Account(hint="new")
    assert len({str(await digest([account])) for account in accounts}) == len(accounts)
    pairs = [(uuid.uuid4(), 1), ((1, 2), 2), ("a", {3, "b"})]
    assert await digest(dict(pairs)) == await digest(dict(reversed(pairs)))


class Keyring(BaseModel, extra="allow"):
    """A state that looks like a mapping to `dict`, and caches values beside its fields."""

    keys: list[str]

    @cached_property
    def _index(self) -> set[str]:
        return set(self.keys)

    @cached_property
    def first(self) -> str:
        return min(self._index)


async def test_digest_of_a_model_depends_only_on_its_fields_and_extras() -> None:
    states = [{"keys": ["a"]}, {"keys": ["b"]}, {"keys": ["a"], "owner": "ada"}]
    rings = [Keyring.model_validate(state) for state in states]
    before = [await digest(ring) for ring in rings]
    assert len(set(map(str, before))) == len(rings)
    assert [ring.first for ring in rings] == ["a", "b", "a"]
    assert [await digest(ring) for ring in rings] == before
