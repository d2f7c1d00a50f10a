"""What a step keeps when it starts afresh after attempts without an effect."""

import pytest

from rescind._core.ledger._requests import FinishRequest
from rescind._core.ledger._results import Go
from rescind.evidence._classification import AttemptOutcome
from tests.rescind.ledger.steps import begin, undoing


@pytest.mark.parametrize(("digest", "is_kept"), [("ada", True), ("bob", False)])
async def test_absence_before_the_call_is_kept_only_for_the_same_request(ledger, address, digest, is_kept):
    at = address()
    first = await begin(ledger, at, digest="ada")
    await ledger.finish(at, first.attempt, FinishRequest(AttemptOutcome.REFUSED, facts={"was_absent": True}))

    retry = await begin(ledger, at, digest=digest)

    assert isinstance(retry, Go)
    await ledger.finish(at, retry.attempt, FinishRequest(AttemptOutcome.APPLIED, result={"id": 1}))
    assert ("was_absent" in ((await undoing(ledger, at)).stored_facts or {})) is is_kept
