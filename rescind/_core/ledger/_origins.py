"""Shortens a step's origin, which is stored in its row and in the journal. `unpack_origin` in steps.sql restores it.

This is a stored format, and `unpack_origin` repeats it, so the values and the order below never change. A member that
they do not list is stored as it is, so a new member of `StepOrigin` needs no edit here.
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

_NO_USUAL_VALUE = object()


def pack_origin(origin: dict[str, JsonValue] | None, at: EffectAddress) -> dict[str, JsonValue] | None:
    """Return the short form of an origin, or the origin itself if unpacking could not restore it exactly.

    The short form omits the members that have their usual value or follow from the address. The values of
    `_PACKED_ORIGIN` and `_PACKED_UNDO` are stored without their names, in the list `packed`.
    """
    if not origin:
        return origin
    undo = origin.get("undo")
    if not isinstance(undo, dict):
        return origin

    # A ledger ID is `<namespace ID>/<workflow ID>/<execution>[~<saga key>]`. Without its namespace, it is the saga ID,
    # and an effect's key is `<saga ID>/<step>`.
    saga_id = at.saga.partition("/")[2]
    workflow_id, _, execution = saga_id.rpartition("/")
    derived = {
        "workflow_id": workflow_id,
        "run_id": execution.partition("~")[0],
        "activity_id": at.key[len(saga_id) + 1 :],
    }
    usual_origin = _USUAL_ORIGIN | derived
    usual_undo = _USUAL_UNDO | {"queue": origin.get("task_queue")}

    # Unpacking adds all of these members, so an origin that lacks one would come back changed.
    if not origin.keys() >= {*usual_origin, *_PACKED_ORIGIN}:
        return origin
    if not undo.keys() >= {*usual_undo, *_PACKED_UNDO}:
        return origin

    packed = _select_unusual(origin, usual_origin, excluded=(*_PACKED_ORIGIN, "undo"))
    packed["packed"] = [*(origin[name] for name in _PACKED_ORIGIN), *(undo[name] for name in _PACKED_UNDO)]
    unusual_undo = _select_unusual(undo, usual_undo, excluded=_PACKED_UNDO)
    if unusual_undo:
        packed["undo"] = unusual_undo
    return packed


def _select_unusual(
    members: dict[str, JsonValue], usual: dict[str, Any], *, excluded: tuple[str, ...]
) -> dict[str, JsonValue]:
    """Return the members that differ from their usual value or have none, except the `excluded` ones."""
    return {
        name: value
        for name, value in members.items()
        if name not in excluded and usual.get(name, _NO_USUAL_VALUE) != value
    }
