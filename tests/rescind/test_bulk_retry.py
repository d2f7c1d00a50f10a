"""A bulk retry repeats no undo that may already have happened."""

from types import SimpleNamespace
from typing import Any

import pytest

from rescind._core.ledger._results import EffectAddress
from rescind._core.protocol._states import OperatorAction, UndoOutcome
from rescind._core.reconciliation._payloads import is_bulk_retry, parse_operator_action
from rescind._operator import _bulk_retry
from rescind._operator._bulk_retry import BulkRetry, list_retry_targets
from rescind.ledger import Ledger
from tests.rescind.ledger.steps import applied, undoing


async def fail_undo(ledger: Ledger, at: EffectAddress, outcome: UndoOutcome, *, is_lost: bool) -> None:
    attempt = (await undoing(ledger, at)).attempt
    if is_lost:
        await ledger.record_fact(at, "unknown_undo", {})
    await ledger.undo_finish(at, attempt, outcome)


@pytest.mark.parametrize(
    ("outcome", "is_lost", "includes_refused", "is_sent"),
    [
        (UndoOutcome.FINAL, False, False, False),
        (UndoOutcome.FINAL, False, True, True),
        (UndoOutcome.FINAL, True, False, False),
        (UndoOutcome.FINAL, True, True, False),
        (UndoOutcome.CONFLICT, True, False, True),
    ],
)
async def test_step_is_judged_when_its_turn_comes_and_no_lost_call_is_vouched_for(
    ledger: Ledger, monkeypatch, request, outcome, is_lost, includes_refused, is_sent
) -> None:
    namespace = f"bulk-{request.node.callspec.id}"
    at, sent = EffectAddress(f"{namespace}/{namespace}/run", 0, f"{namespace}/run/step#1", (1,)), []
    await applied(ledger, at)
    await fail_undo(ledger, at, UndoOutcome.CONFLICT, is_lost=False)
    targets = await list_retry_targets(ledger, namespace, "test.tool", includes_refused=includes_refused)
    await ledger.resolve(at, OperatorAction.RETRY, who="ben")
    await fail_undo(ledger, at, outcome, is_lost=is_lost)

    async def send(_server: object, _view: object, verb: Any, decision: Any) -> SimpleNamespace:
        is_bulk = is_bulk_retry(parse_operator_action(verb, decision))
        await ledger.resolve(at, OperatorAction.RETRY, who="anna", is_bulk=is_bulk)
        sent.append((await undoing(ledger, at)).stored_facts or {})
        return SimpleNamespace(words="sent")

    monkeypatch.setattr(_bulk_retry, "send_resolution", send)
    results = [each async for each in BulkRetry(None, ledger, who="anna", note=None).run(targets)]

    assert (len(results), len(sent)) == (1, is_sent)
    assert not any(facts.get("unknown_undo", {}).get("is_retry_allowed") for facts in sent)


@pytest.mark.parametrize("decisions", [(OperatorAction.WAIVE, OperatorAction.REOPEN), (OperatorAction.HOLD,)])
async def test_preview_skips_a_step_for_the_same_reason_as_the_run(ledger: Ledger, decisions) -> None:
    namespace = f"bulk-{decisions[-1].value}"
    at = EffectAddress(f"{namespace}/{namespace}/run", 0, f"{namespace}/run/step#1", (1,))
    await applied(ledger, at)
    await fail_undo(ledger, at, UndoOutcome.FINAL, is_lost=False)
    earlier = await list_retry_targets(ledger, namespace, "test.tool", includes_refused=True)
    for decision in decisions:
        await ledger.resolve(at, decision, who="ben", note="by phone", seconds=600)

    [target] = await list_retry_targets(ledger, namespace, "test.tool", includes_refused=True)
    [result] = [each async for each in BulkRetry(None, ledger, who="anna", note=None).run(earlier)]
    assert target.skipped_for
    assert (target.is_refused, result.outcome) == (False, "unresolved")
    assert target.skipped_for in result.message
