"""Finds the steps that an undo would leave in place, which its requester must name.

Otherwise the shortest request to cancel a shipped order would give the customer both the parcel and the money. A name
is a step's ID, or its tool's name, because step numbers vary between orders.
"""

from collections.abc import Collection

from rescind._core.contract._catalogue import Catalogue
from rescind._core.contract._tool_names import format_tool_name
from rescind._core.ledger._recovery import EffectOutline
from rescind._core.protocol._step_facts import parse_origin
from rescind._core.worker.undo._undo_specs import find_local_tool


def is_irreversible(catalogue: Catalogue, effect: EffectOutline) -> bool:
    """Return whether a step has no compensation, or its request specifies that its effect is kept."""
    if tool := find_local_tool(catalogue, effect):
        return tool.compensate is None or tool.stands(effect.request)
    origin = parse_origin(effect.origin)
    return origin is not None and origin.undo.compensate is None


def is_step_named(names: Collection[str], step: str, tool: str) -> bool:
    """Return whether `names` has a step's ID or the name of its tool."""
    return step in names or tool in names or format_tool_name(tool) in names
