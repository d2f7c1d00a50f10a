"""A kind of write stands for exactly its options, and is refused on import if it is incomplete or contradicted."""

from dataclasses import dataclass
from typing import Any

import pytest
from sqlalchemy import create_engine
from temporalio import activity

from rescind import (
    Create,
    CreateNamed,
    GetOrCreate,
    Increment,
    Overwrite,
    Repeat,
    Risk,
    ToolRefused,
    idempotency_key,
    undoable,
    undoable_remote,
)
from rescind._core.adapters._activity_adapter import get_adapter
from rescind._core.adapters._signature import CallArguments
from rescind._core.adapters._undoable import UNDOABLE_ACTIVITIES
from rescind.sql import undoable_transaction
from tests.rescind.adapters.steps.conftest import isolated_declarations  # noqa: F401  (an autouse fixture)
from tests.support.cases import table


@dataclass
class SetPlan:
    """A request object."""

    tenant: str
    plan: str


@activity.defn
async def write(request: SetPlan, labels: dict[str, str], region: str | None, anything) -> None: ...


@activity.defn
async def revert(request: SetPlan) -> None: ...


def by_key(request: SetPlan) -> str | None:
    return next((key for key in request.plan if key == idempotency_key()), None)


def by_name(request: SetPlan) -> str | None: ...


NAME = "plans/{request.tenant}"
LOCKED = {"acts_on": (NAME,), "lock": True}
SETTER = Overwrite(NAME, state=by_name, restores="request.plan")
BY_KEY, BY_NAME = {"lookup": by_key, "lookup_by_key": True}, {"lookup": by_name, "lookup_by_key": False}


def declare(**options: Any) -> dict[str, Any]:
    """Return what the engine reads from the declaration."""
    UNDOABLE_ACTIVITIES.clear()
    declared = get_adapter(undoable(write, **{"undo": revert, "idempotent": True} | options)).declared
    names = ("lookup", "lookup_by_key", "state", "restores", "creates", "idempotent", "undo_idempotent")
    found = {name: getattr(declared, name) for name in names} | declared.options
    if effect_id := found.get("effect_id"):
        found["effect_id"] = effect_id(CallArguments(request=SetPlan("acme", "pro")), None)
    return found


@table(
    "kind, keywords",
    {
        "create": ({"writes": Create(lookup=by_key)}, BY_KEY),
        "create without a lookup": ({"writes": Create()}, {"creates": True, "undo_idempotent": False}),
        "stated undo": (
            {"writes": Create(), "undo_idempotent": True},
            {"creates": True, "undo_idempotent": True},
        ),
        "key in a helper": (
            {"writes": Create(lookup=by_name), "lookup_by_key": True},
            BY_NAME | {"lookup_by_key": True},
        ),
        "named": ({"writes": CreateNamed(NAME, lookup=by_name)}, BY_NAME | LOCKED),
        "named without a lock": (
            {"writes": CreateNamed(NAME, lookup=by_name), "lock": False},
            BY_NAME | {"acts_on": (NAME,), "lock": False, "detect_conflicts": True, "retired": True},
        ),
        "get or create": (
            {"writes": GetOrCreate(NAME, lookup=by_name)},
            BY_NAME | {"effect_id": lambda args, _: f"plans/{args.request.tenant}"},
        ),
        "overwrite": ({"writes": SETTER}, {"state": by_name, "restores": "request.plan", **LOCKED}),
        "own undo": (
            {"writes": SETTER, "undo": write},
            {"undo": write, "state": by_name, "restores": "request.plan", "undo_idempotent": True, **LOCKED},
        ),
        "increment": ({"writes": Increment(lookup=by_key)}, BY_KEY | {"detect_conflicts": False}),
        "increment without a lookup": (
            {"writes": Increment()},
            {"detect_conflicts": False, "undo_idempotent": False},
        ),
    },
)
def test_kind_stands_for_its_keywords(kind, keywords) -> None:
    assert declare(**kind) == declare(**keywords)


@pytest.mark.parametrize("writes", [Create(), GetOrCreate(NAME, lookup=by_name), SETTER, Increment()])
def test_kind_never_says_that_a_call_can_be_repeated(writes) -> None:
    with pytest.raises(ToolRefused, match="idempotent=True"):
        undoable(write, undo=revert, writes=writes)
    tool = undoable(write, undo=revert, writes=writes, idempotent=False)
    assert (tool.repeat is Repeat.DEDUPLICATED, tool.undoes_remainder) == (False, False)


@table(
    "options, remedy",
    {
        "no kind": ({"writes": Create}, "writes=Increment("),
        "lookup by name": ({"writes": Create(lookup=by_name)}, "writes=CreateNamed("),
        "lookup of a total": ({"writes": Increment(lookup=by_name)}, "lookup_by_key=True"),
        "no lookup": ({"writes": GetOrCreate(NAME, lookup=None)}, "lookup=find_by_name"),
        "lookup beside the kind": ({"writes": Create(), "lookup": by_key}, "move it into Create"),
        "second name": ({"writes": SETTER, "acts_on": ("plans",)}, "decides acts_on"),
        "other search": ({"writes": Create(lookup=by_key), "lookup_by_key": False}, "decides lookup_by_key"),
        "no conflicts": (
            {"writes": GetOrCreate(NAME, lookup=by_name), "detect_conflicts": False},
            "remove detect_conflicts",
        ),
        "no undo": ({"writes": SETTER, "undo": None, "risk": Risk.HIGH}, "pass undo"),
        "unknown field": (
            {"writes": GetOrCreate("{tenant}", lookup=by_name)},
            "{request.tenant}, {request.plan}",
        ),
        "whole object": (
            {"writes": GetOrCreate("{request}", lookup=by_name)},
            "{request.tenant}, {request.plan}",
        ),
        "whole mapping": ({"writes": CreateNamed("{labels}", lookup=by_name)}, "TypedDict"),
        "unknown type": ({"writes": GetOrCreate("{anything}", lookup=by_name)}, "annotate it"),
        "optional part": ({"writes": CreateNamed("plans/{region}", lookup=by_name)}, "can be None"),
        "repeats itself": ({"writes": Increment(), "undo": write}, "undo_args="),
        "repeats itself by name": ({"writes": Increment(), "undo": "write"}, "undo_args="),
        "no path": ({"writes": CreateNamed("plan of {request.tenant}", lookup=by_name)}, "must be a path"),
        "unknown receiver": (
            {"writes": Overwrite(NAME, state=by_name, restores="plan")},
            "request.tenant, request.plan",
        ),
        "restores its own name": (
            {"writes": Overwrite(NAME, state=by_name, restores="request.tenant")},
            "also names the resource",
        ),
    },
)
def test_unsafe_kind_is_refused_with_a_remedy(options, remedy) -> None:
    with pytest.raises(ToolRefused) as refusal:
        declare(**options)
    assert remedy in str(refusal.value)


@pytest.mark.parametrize(
    "other", [SETTER, CreateNamed(NAME, lookup=by_name), GetOrCreate(NAME, lookup=by_name)]
)
@pytest.mark.parametrize("order", [1, -1])
def test_get_or_create_needs_a_lock_beside_another_step_on_its_records(other, order) -> None:
    def declare_both(**options: Any) -> None:
        UNDOABLE_ACTIVITIES.clear()
        ensure = {"do": write, "writes": GetOrCreate(NAME, lookup=by_name), **options}
        for step in [ensure, {"do": revert, "writes": other, "lock": True}][::order]:
            undoable(undo="remove", idempotent=True, **step)

    with pytest.raises(ToolRefused, match="lock=True in the declaration of write"):
        declare_both()
    declare_both(lock=True)


def test_remote_step_takes_no_overwrite_and_must_state_that_its_lookup_searches_by_key() -> None:
    options = {"undo": "Refund", "idempotent": True, "undo_idempotent": True}
    with pytest.raises(ToolRefused, match="lock=True"):
        undoable_remote(write, writes=SETTER, **options)
    with pytest.raises(ToolRefused, match="lookup_by_key=True"):
        undoable_remote("Charge", writes=Create(lookup="Find"), **options)
    undoable_remote("Charge", writes=Create(lookup="Find"), lookup_by_key=True, **options)


def test_database_step_takes_only_the_kinds_without_a_read() -> None:
    def debit(db, account: str) -> None: ...

    def credit(db, account: str) -> None: ...

    def declare_step(name: str, **options: Any) -> tuple[Any, Any]:
        step = undoable_transaction(
            create_engine("sqlite://"), debit, undo=credit, activity_name=name, **options
        )
        return get_adapter(step.tool).creates, step.tool.detect_conflicts

    assert declare_step("a", writes=Create()) == declare_step("b", creates=True)
    assert declare_step("c", writes=Increment()) == declare_step("d", detect_conflicts=False)
    for options in (
        {"writes": SETTER},
        {"writes": Create(lookup=by_key)},
        {"writes": Increment(), "creates": True},
    ):
        with pytest.raises(ToolRefused):
            declare_step("e", **options)
