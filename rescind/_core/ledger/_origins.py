"""Shortens a step's origin, which is stored in its row and in the journal. `unpack_origin` in journal.sql restores it.

This is a stored format, so the values and the order below never change. A member that they do not list is kept.
"""

from typing import Any

from pydantic import JsonValue

from rescind._core.ledger._results import EffectAddress

_USUAL_ORIGIN: dict[str, JsonValue] = {
    **dict.fromkeys(("undo_within", "concurrent_steps", "system", "deployment_version", "priority")),
    "headers": {},
    "header_checksums": {},
    "dropped_headers": [],
    "parameters": [],
    "default_fields": [],
    "may_duplicate": False,
}
_USUAL_UNDO: dict[str, JsonValue] = {
    **dict.fromkeys(("schedule_to_start", "priority", "declared_name")),
    "quick": False,
    "is_stored": False,
    "sensitive": [],
}
_PACKED_ORIGIN = ("workflow_type", "scheduled_at", "risk")
_PACKED_UNDO = ("compensate", "settle", "start_to_close", "first_wait", "longest_wait")


def pack_origin(origin: dict[str, JsonValue] | None, at: EffectAddress) -> dict[str, JsonValue] | None:
    """Omit the members that have their usual value or follow from the address, and list others without their names."""
    undo = origin and origin.get("undo")
    if not (origin and isinstance(undo, dict)):
        return origin
    name = at.saga.partition("/")[2]
    workflow_id, _, execution = name.rpartition("/")
    derived = {
        "workflow_id": workflow_id,
        "run_id": execution.partition("~")[0],
        "activity_id": at.key[len(name) + 1 :],
    }
    usual_origin = _USUAL_ORIGIN | derived
    usual_undo = _USUAL_UNDO | {"queue": origin.get("task_queue")}
    if not (
        origin.keys() >= {*usual_origin, *_PACKED_ORIGIN} and undo.keys() >= {*usual_undo, *_PACKED_UNDO}
    ):
        return origin  # unpacking would add members
    packed = _omit(origin, usual_origin, (*_PACKED_ORIGIN, "undo"))
    packed["packed"] = [*(origin[name] for name in _PACKED_ORIGIN), *(undo[name] for name in _PACKED_UNDO)]
    if rest := _omit(undo, usual_undo, _PACKED_UNDO):
        packed["undo"] = rest
    return packed


def _omit(
    members: dict[str, JsonValue], usual: dict[str, Any], names: tuple[str, ...]
) -> dict[str, JsonValue]:
    return {
        name: value for name, value in members.items() if name not in names and usual.get(name, ...) != value
    }
