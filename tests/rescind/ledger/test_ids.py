"""A workflow's id is anybody's text: what the ledger is asked about by a list of ids is found, whatever is in them."""

import pytest

from rescind._core.ledger._results import EffectAddress
from rescind.ledger import Ledger
from tests.rescind.ledger.steps import begin


@pytest.mark.parametrize(
    "workflow_id", ["order,1", "order{1}", 'order"1"', "order\\1", " order ", "null", ""]
)
async def test_list_of_ids(ledger: Ledger, workflow_id: str) -> None:
    """The saga is there when it is looked at again, and none of its effects is missing."""
    at = EffectAddress(f"ids/{workflow_id}/run", 0, f"{workflow_id}/run/a#1", (1,))
    await begin(ledger, at)
    assert [each.saga for each in await ledger.look_again([at.saga])] == [at.saga]
    assert await ledger.missing([at.key, "other"]) == ["other"]
