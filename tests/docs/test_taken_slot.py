"""The HTTP recipe's activity for a provider that answers a taken slot with a 409."""

import httpx
import pytest
from temporalio.testing import ActivityEnvironment

from docs.samples.recipes.slots import book
from rescind.evidence import REFUSED, UNKNOWN, Refused, classify_error, http


@pytest.mark.parametrize(("slot", "evidence"), [("noon", REFUSED), ("evening", UNKNOWN)])
def test_only_the_conflict_about_the_slot_ends_the_step(slot, evidence):
    with pytest.raises((Refused, httpx.HTTPStatusError)) as caught:
        ActivityEnvironment().run(book, slot)
    assert classify_error(caught.value, http.proves) == evidence
