"""Advice names kinds of write, and is rewritten for what each declaration can take."""

import pytest
from temporalio import activity

from rescind import Create, CreateNamed, GetOrCreate, Increment, undoable, undoable_remote
from rescind._core.adapters._remote import REMOTE_DECLARATIONS
from rescind._core.adapters._step_kind import NAMING_OPTIONS, get_step_kind
from rescind.sql import undoable_transaction
from rescind.testing._advice import explain_unrepeated_undo
from tests.rescind.adapters.steps.conftest import isolated_declarations  # noqa: F401  (an autouse fixture)
from tests.rescind.testing.notes import PUT_NOTE


@activity.defn
async def write(name: str) -> str: ...


async def erase(name: str) -> None: ...


async def find(name: str) -> str | None: ...


def local(**options):
    return undoable(write, undo=erase, idempotent=True, **options)


def remote(**options):
    undoable_remote(write, undo="erase", idempotent=True, **options)
    return REMOTE_DECLARATIONS["remote.write"].tool


def database(**options):
    def insert(_db, name: str) -> None: ...

    return undoable_transaction(lambda: None, insert, undo=lambda _db, name: None, **options).tool


SHARE, REPLACE = "writes=GetOrCreate(...)", "writes=Overwrite(...)"


@pytest.mark.parametrize(
    ("declare", "options", "advice", "adapted"),
    [
        (local, {"writes": Create()}, SHARE, f"{SHARE} (in place of Create)"),
        (local, {"creates": True, "undo_idempotent": True}, SHARE, f"{SHARE} (in place of creates=)"),
        (local, {"writes": Create()}, "writes=Create(lookup=...)", "writes=Create(lookup=...)"),
        (local, {"writes": Create()}, NAMING_OPTIONS, NAMING_OPTIONS),
        (local, {"writes": Increment()}, NAMING_OPTIONS, "acts_on="),
        (local, {"writes": GetOrCreate("{name}", lookup=find)}, NAMING_OPTIONS, "acts_on="),
        (local, {"writes": CreateNamed("{name}", lookup=find)}, NAMING_OPTIONS, "effect_id="),
        (remote, {"writes": Create()}, REPLACE, "acts_on= with lock=True and detect_conflicts=False"),
        (database, {"writes": Create()}, SHARE, "effect_id="),
        (lambda: PUT_NOTE, {}, SHARE, "effect_id="),
    ],
)
def test_advice_names_only_what_the_declaration_accepts(declare, options, advice, adapted):
    tool = declare(**options)
    assert get_step_kind(tool).adapt_advice(tool, advice) == adapted


@pytest.mark.parametrize("option", ["undoes_remainder", "undo_idempotent"])
def test_undo_that_is_declared_safe_to_repeat_is_not_told_to_declare_it(option):
    assert f"{option}=" not in explain_unrepeated_undo(local(writes=Create(), **{option: True}))
