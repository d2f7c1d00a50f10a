"""Orders in which the ledger breaks a guarantee. Each needs a worker that reports after its attempt's deadline.

The search leaves out the event that starts each fault, and a test expects its order to fail. Delete an entry with its
fix, so that the search covers the orders behind it.
"""

from collections.abc import Callable
from typing import NamedTuple

from tests.rescind.ledger.orders.database import Rows
from tests.rescind.ledger.orders.model import Event, World


class KnownFault(NamedTuple):
    """An order of events that shows the fault, and a condition for the events that start it."""

    repeat: str
    order: list[str]
    starts_with: Callable[[World, Rows, Event], bool]


_RETRY = ["begin", "every deadline passes", "begin"]
_APPLIED_BY_RETRY = [*_RETRY, "attempt 2 takes effect", "attempt 2 reports applied"]
_UNDO = ["undo to a savepoint", "undo 1 takes effect and reports undone"]


def _is_unknown_during_undo(world: World, rows: Rows, event: Event) -> bool:
    return event.outcome == "unknown" and bool(world.undos) and rows.state in ("undoing", "stuck")


def _is_overlap_sealed(world: World, rows: Rows, event: Event) -> bool:
    if event.name != "seal with the step" or world.repeat != "looked_up":
        return False
    is_unknown = any(attempt.report == "unknown" for attempt in world.attempts)
    is_noticed = "late_attempt" in (rows.effect["facts"] or {})
    return is_unknown and not is_noticed and any(attempt.is_late for attempt in world.attempts)


def _is_adopted_after_undo(world: World, rows: Rows, event: Event) -> bool:
    is_adopted = event.outcome == "applied" and world.attempts[event.number - 1].was_found
    return is_adopted and rows.state == "undone"


def _is_settled_after_undo(world: World, rows: Rows, event: Event) -> bool:
    return event.name.startswith("settle applied") and world.lookup.result not in world.effects


def _is_undo_resent(_: World, rows: Rows, event: Event) -> bool:
    return event.function == "undo_finish" and event.name.endswith("again") and rows.state == "stuck"


def _is_found_effect_reported(world: World, rows: Rows, event: Event) -> bool:
    if event.outcome != "applied" or world.repeat != "looked_up" or len(rows.effect["unproven"]) < 2:
        return False
    return world.attempts[event.number - 1].result == rows.effect["result"]


def _is_stuck_effect_reported(world: World, rows: Rows, event: Event) -> bool:
    is_reported = event.outcome == "applied" and world.repeat == "deduplicated"
    return is_reported and rows.state == "stuck" and not world.undos


def _is_resent_after_undo(world: World, rows: Rows, event: Event) -> bool:
    is_resent = event.outcome == "applied" and event.name.endswith("again")
    return is_resent and bool(world.undos) and rows.state in ("in_doubt", "absent")


def _is_undone_step_used(world: World, rows: Rows, event: Event) -> bool:
    is_used = event.function == "begin" or event.name == "seal with the step"
    return is_used and bool(world.undos) and rows.state == "applied" and not world.epoch


KNOWN_FAULTS = {
    "an unknown outcome that is reported during the undo leaves the step undone": KnownFault(
        "deduplicated",
        [*_APPLIED_BY_RETRY, _UNDO[0], "attempt 1 reports unknown", _UNDO[1]],
        _is_unknown_during_undo,
    ),
    "a saga is sealed although a late attempt overlapped another, and one has an unknown outcome": KnownFault(
        "looked_up",
        [
            *(*_RETRY, "attempt 1 takes effect", "attempt 1 reports unknown"),
            *("attempt 2 takes effect", "attempt 2 reports applied", "seal with the step"),
        ],
        _is_overlap_sealed,
    ),
    "the report of an effect that the lookup found counts as a second effect": KnownFault(
        "looked_up",
        [
            *(*_RETRY, "attempt 2 takes effect", "every deadline passes", "fence", "settle applied"),
            *("attempt 2 reports applied", *_UNDO, _UNDO[0]),
        ],
        _is_found_effect_reported,
    ),
    "a deduplicated effect that is reported twice after the seal is undone twice": KnownFault(
        "deduplicated",
        [
            *("begin", "begin", "every deadline passes", "fence", "settle absent", "seal without the step"),
            *("attempt 1 takes effect", "attempt 2 takes effect"),
            *("attempt 1 reports applied", "attempt 2 reports applied", *_UNDO, _UNDO[0]),
        ],
        _is_stuck_effect_reported,
    ),
    "a retry that only found the effect applies the step again after its undo": KnownFault(
        "looked_up",
        [
            *("begin", "attempt 1 takes effect", "every deadline passes", "begin", "every deadline passes"),
            *("attempt 1 reports applied", *_UNDO, "attempt 2 reports applied", _UNDO[0]),
        ],
        _is_adopted_after_undo,
    ),
    "a lookup from before the undo applies the step again": KnownFault(
        "deduplicated",
        [
            *("begin", "begin", "attempt 1 takes effect", "every deadline passes", "fence"),
            *("attempt 1 reports applied", *_UNDO, "attempt 2 reports unknown", "every deadline passes"),
            *("settle applied", _UNDO[0]),
        ],
        _is_settled_after_undo,
    ),
    "a resent report of an undo clears an effect that appeared after the seal": KnownFault(
        "deduplicated",
        [
            *(*_APPLIED_BY_RETRY, *_UNDO, "seal without the step"),
            *("attempt 1 takes effect", "attempt 1 reports applied", "undo 1 reports undone again"),
        ],
        _is_undo_resent,
    ),
    "a resent report of an attempt applies an undone step that is in doubt": KnownFault(
        "deduplicated",
        [*_APPLIED_BY_RETRY, *_UNDO, "attempt 1 reports unknown", "attempt 2 reports applied again"],
        _is_resent_after_undo,
    ),
    "a step that awaits its second undo is replayed": KnownFault(
        "deduplicated",
        [
            *(*_RETRY, "attempt 1 takes effect", "attempt 2 takes effect", "attempt 2 reports applied"),
            *(*_UNDO, "attempt 1 reports applied", "begin after a reset"),
        ],
        _is_undone_step_used,
    ),
}


def starts_known_fault(world: World, rows: Rows, event: Event) -> bool:
    return len(world.attempts) > 1 and any(
        fault.starts_with(world, rows, event) for fault in KNOWN_FAULTS.values()
    )
