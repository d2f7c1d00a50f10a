"""The list of outstanding effects at the start of an unwind fits in one payload."""

import pytest
from pydantic_core import to_json

from rescind import RecordState
from rescind._core.protocol._payloads import (
    MAX_PAYLOAD_BYTES,
    UNKNOWN_TOOL_UNDO_SPEC,
    OutstandingEffect,
    UndoOrder,
)
from rescind._core.worker.internal._saga_activities import drop_oversized_orders


@pytest.mark.parametrize(("count", "fits"), [(200, True), (2000, False)])
def test_large_child_saga_listing_keeps_order_of_newest_steps(count: int, fits: bool) -> None:
    """Every effect is listed, and only as many lose their order as necessary."""
    steps = [f"ImportCustomers#1/create#{number}" for number in range(count, 0, -1)]
    effects = [
        OutstandingEffect(
            step=step,
            seq=(1, count - index),
            tool="crm.create",
            state=RecordState.APPLIED,
            changed=True,
            reversal=UNKNOWN_TOOL_UNDO_SPEC,
            undo_order=UndoOrder(concurrent_steps=tuple(steps[index + 1 : index + 32]), paths=()),
        )
        for index, step in enumerate(steps)
    ]
    listed = drop_oversized_orders(effects)
    kept = sum(effect.undo_order is not None for effect in listed)
    assert [effect.step for effect in listed] == steps
    assert (listed[:kept], kept == count) == (effects[:kept], fits)
    assert fits or MAX_PAYLOAD_BYTES - 2000 < len(to_json(listed)) <= MAX_PAYLOAD_BYTES
