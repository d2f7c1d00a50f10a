"""A declaration that is refused or warned of is accepted quietly once it has the option that the message names."""

from datetime import timedelta
from typing import Any

import pytest
from sqlalchemy import create_engine
from sqlalchemy.orm import Session, sessionmaker
from temporalio import activity

from rescind import Create, GetOrCreate, Increment, Repeat, Risk, ToolRefused, undoable
from rescind._core.adapters._undoable import UNDOABLE_ACTIVITIES, iter_declaration_warnings
from rescind.sql import undoable_transaction


def read(order: str) -> str:
    return order


def debit(session: Session, order: str) -> None:
    """Stands for a change and for its reverse."""


def find_messages(kind: str, options: dict[str, Any]) -> str:
    @activity.defn
    async def charge(order: str) -> str:
        return order

    def credit(session: Session, order: str) -> None:
        debit(session, order)

    UNDOABLE_ACTIVITIES.clear()
    try:
        if kind == "sql":
            undoable_transaction(sessionmaker(create_engine("sqlite://")), debit, undo=credit, **options)
        else:
            undoable(charge, **(USUAL if kind == "usual" else {}) | options)
    except ToolRefused as error:
        return str(error)
    return " ".join(
        text for each in UNDOABLE_ACTIVITIES.values() for text in iter_declaration_warnings(each.tool)
    )


LOOKUP, PATHS = {"lookup": read}, {"acts_on": ("orders/{order}",)}
ANSWERS = {"undo_idempotent": True, "creates": True}
USUAL = {"undo": read, "idempotent": True, **ANSWERS}
BY_NAME = {"lookup_by_key": False}


@pytest.mark.parametrize(
    ("kind", "options", "advised"),
    [
        ("bare", {"idempotent": True, **ANSWERS}, {"undo": read}),
        ("bare", {}, {"undo": None, "risk": Risk.HIGH}),
        ("bare", {"undo": None}, {"risk": Risk.CRITICAL}),
        ("bare", {"undo": read}, {"idempotent": True, "writes": Create()}),
        ("bare", {"undo": read, **ANSWERS}, {"idempotent": False}),
        ("bare", {"undo": read, "idempotent": True}, {"writes": GetOrCreate("{order}", lookup=read)}),
        ("usual", {"undo": None, "risk": Risk.HIGH, "undo_if_unsure": True}, {"undo": read}),
        (
            "usual",
            {"undo": lambda first, second: None},
            {"undo_args": lambda args, result: [args.order, result]},
        ),
        ("usual", {"rejected": "Declined"}, {"rejected": ["Declined"]}),
        ("usual", {"lookup_by_key": True}, LOOKUP),
        ("usual", {"repeat": Repeat.LOOKED_UP, **BY_NAME}, LOOKUP),
        ("usual", {"authoritative_lookup": True, **BY_NAME}, LOOKUP),
        ("usual", {"absence_only_lookup": True, **BY_NAME}, LOOKUP),
        ("usual", {"verify_within": timedelta(1), **BY_NAME}, LOOKUP),
        ("usual", {"state": read}, PATHS),
        ("usual", {"lock": True}, PATHS),
        ("usual", {"detect_conflicts": True}, PATHS),
        ("sql", {}, {"writes": Increment()}),
        ("sql", {}, PATHS | {"lock": True}),
    ],
)
def test_advised_option_ends_the_message(kind: str, options: dict[str, Any], advised: dict[str, Any]) -> None:
    message = find_messages(kind, options)
    assert all(name in message for name in advised), message
    assert not find_messages(kind, options | advised)
