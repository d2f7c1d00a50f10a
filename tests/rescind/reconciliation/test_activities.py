"""Which steps the reconciliation activities list, and which decisions they record."""

from typing import Any

import pytest
from temporalio import activity

from rescind import undoable
from rescind._core.adapters._lookup import Baseline, dump_baseline
from rescind._core.alerts._dispatch import get_alert_severity
from rescind._core.ledger._operator_calls import LookupFinding
from rescind._core.ledger._report import build_report_from_ledger
from rescind._core.ledger._requests import SettleRequest, UndoBeginRequest
from rescind._core.ledger._results import StepIsolation
from rescind._core.protocol._payloads import SagaRef
from rescind._core.protocol._states import OperatorAction, RecordState
from rescind._core.reconciliation import _payloads as payloads
from rescind._core.worker.lookup._fingerprints import compute_fingerprint
from tests.rescind.recovery.staged import Stage, StagedSaga
from tests.rescind.toy_world import MAKE_BLIND, MAKE_THING, TELL_WORLD

THING = {"name": "thing-1"}


async def add_unresolved(stage: Stage, kind: str, lookup: str, **options: Any) -> StagedSaga:
    """Stage a step whose lookup `finds` its effect, `misses` it or `fails`. `none` is a tool without a lookup."""
    saga = await stage.add(
        kind, "unwinding", "gone", tool=MAKE_BLIND if lookup == "none" else MAKE_THING, **options
    )
    if lookup == "misses":
        stage.world.things.clear()
    if lookup == "fails":
        stage.world.plan["find thing-1"] = ["lose_reply"]
    return saga


def build_input(
    saga: StagedSaga, action: str, lookup: str, result: Any = None
) -> payloads.OperatorActionInput:
    return payloads.OperatorActionInput(
        saga=saga.name,
        epoch=0,
        step="step#1",
        seq=(1,),
        tool=(MAKE_BLIND if lookup == "none" else MAKE_THING).name,
        verb=action,
        word=payloads.OperatorInput(step="step#1", who="anna", note="checked", result=result),
        is_fallback=lookup == "elsewhere",
    )


@pytest.mark.parametrize(
    ("kind", "tool", "actions", "is_retried", "severity"),
    [
        ("failed", MAKE_THING, "retry resolve waive", True, "high"),
        ("stuck", MAKE_THING, "retry resolve waive", False, "high"),
        ("refused", MAKE_THING, "retry resolve waive", False, "high"),
        ("given_up", TELL_WORLD, "resolve waive", False, "critical"),
        ("in_doubt", MAKE_THING, "retry confirm absent resolve waive", True, "high"),
        ("in_doubt", MAKE_BLIND, "confirm absent resolve waive", False, "high"),
        ("in_doubt", TELL_WORLD, "confirm absent resolve waive", False, "high"),
    ],
)
async def test_unresolved_step_has_its_actions_and_retries(
    stage: Stage, kind, tool, actions, is_retried, severity
) -> None:
    saga = await stage.add(f"applied {kind}", "unwinding", "gone", tool=tool, queue="another")

    status = await stage.call(payloads.LIST_UNRESOLVED_ACTIVITY, SagaRef(saga=saga.name, epoch=0))

    [step] = status.steps
    assert (step.step, step.reversal.queue, step.allowed_actions) == (
        "step#2",
        "another",
        (*actions.split(),),
    )
    assert (step.is_retried_automatically, get_alert_severity(status)) == (is_retried, severity)


@pytest.mark.parametrize(
    ("kind", "action", "lookup", "state", "disagrees", "outcome"),
    [
        ("stuck", "resolve", "misses", "resolved", False, "undone"),
        ("stuck", "resolve", "finds", "resolved", True, "left"),
        ("stuck", "resolve", "fails", "resolved", False, "undone"),
        ("stuck", "resolve", "elsewhere", "resolved", False, "undone"),
        ("stuck", "waive", "misses", "resolved", False, "left"),
        ("in_doubt", "absent", "misses", "absent", False, "undone"),
        ("in_doubt", "absent", "none", "absent", False, "undone"),
        ("in_doubt", "waive", "none", "resolved", False, "left"),
    ],
)
async def test_decision_is_recorded_with_the_lookups_finding(
    stage, kind, action, lookup, state, disagrees, outcome
) -> None:
    """A worker of another task queue does not run its own lookup. The stored report follows the decision."""
    saga = await add_unresolved(stage, kind, lookup)

    result = await stage.call(payloads.OPERATOR_ACTION_ACTIVITY, build_input(saga, action, lookup))
    await stage.call(payloads.CLOSE_RECONCILIATION_ACTIVITY, SagaRef(saga=saga.name, epoch=0))

    view = await stage.ledger.show(saga.id)
    assert (result.state, result.disagrees, view.state) == (state, disagrees, "closed")
    assert build_report_from_ledger(view).outcome == view.report["outcome"] == outcome
    assert ("inconclusive" in str(result.seen)) is (lookup in ("fails", "elsewhere"))
    [entry] = [line.body for line in view.journal if line.event == "resolve"]
    assert (entry["who"], entry["note"], bool(entry.get("seen"))) == ("anna", "checked", bool(result.seen))


@pytest.mark.parametrize(
    ("lookup", "supplied", "name", "disagrees"),
    [
        ("finds", None, "thing-1", False),
        ("finds", {"name": "mine"}, "mine", False),
        ("misses", THING, "thing-1", True),
        ("none", THING, "thing-1", False),
    ],
)
async def test_confirmed_step_has_the_operators_result_or_the_lookups(
    stage, lookup, supplied, name, disagrees
) -> None:
    saga = await add_unresolved(stage, "in_doubt", lookup)

    result = await stage.call(
        payloads.OPERATOR_ACTION_ACTIVITY, build_input(saga, "confirm", lookup, supplied)
    )

    [effect] = (await stage.ledger.show(saga.id)).effects
    assert (effect.state, effect.result["name"], result.disagrees) == ("applied", name, disagrees)


@pytest.mark.parametrize(
    ("kind", "action", "lookup", "supplied", "reason"),
    [
        ("in_doubt", "absent", "finds", None, "the lookup finds the effect"),
        ("in_doubt", "confirm", "none", None, "needs the result"),
        ("in_doubt", "confirm", "misses", None, "needs the result"),
        ("in_doubt", "confirm", "none", {"nonsense": 1}, "not a valid Thing"),
        ("in_doubt", "confirm", "elsewhere", THING, "cannot validate"),
        ("applied", "waive", "finds", None, "is now applied"),
    ],
)
async def test_rejected_decision_changes_nothing(
    stage: Stage, kind, action, lookup, supplied, reason
) -> None:
    saga = await add_unresolved(stage, kind, lookup)

    rejection = await stage.get_rejection(
        payloads.OPERATOR_ACTION_ACTIVITY, build_input(saga, action, lookup, supplied)
    )

    assert (rejection.startswith("NotTaken"), reason in rejection) == (True, True)
    assert await stage.read(saga) == f"unwinding 0: {kind}"


@pytest.mark.parametrize(
    ("action", "lookup", "is_disputed"),
    [
        ("resolve", "fails", True),
        ("resolve", "elsewhere", True),
        ("resolve", "removed", True),
        ("absent", "fails", True),
        ("resolve", "misses", False),
        ("absent", "misses", False),
        ("waive", "fails", False),
    ],
)
async def test_only_a_waiver_or_a_lookup_that_finds_nothing_clears_a_dispute(
    stage: Stage, action, lookup, is_disputed
) -> None:
    saga = await add_unresolved(stage, "in_doubt", lookup)
    await stage.ledger.resolve(
        saga.at(1), OperatorAction.DONE, who="anna", seen=LookupFinding("found", disagrees=True)
    )
    if lookup == "removed":
        stage.register()

    send = stage.get_rejection if action == "absent" and is_disputed else stage.call
    await send(payloads.OPERATOR_ACTION_ACTIVITY, build_input(saga, action, lookup))

    status = await stage.call(payloads.LIST_UNRESOLVED_ACTIVITY, SagaRef(saga=saga.name, epoch=0))
    assert (status.steps, bool(status.disputed)) == ([], is_disputed)


async def test_confirmed_result_is_identified_by_the_tools_effect_id(stage: Stage) -> None:
    tool = MAKE_BLIND.model_copy(update={"effect_id": lambda _, thing: thing.name})
    stage.register(tool)
    other = await stage.add("in_doubt", owner="gone", tool=tool, isolation=StepIsolation())
    saga = await add_unresolved(stage, "in_doubt", "none", isolation=StepIsolation())
    thing = tool.result_type(name=other.name)
    fingerprint = compute_fingerprint(tool, None, thing, system=None, is_keyless=False)
    await stage.ledger.settle(
        other.at(1), SettleRequest(RecordState.APPLIED, result=thing.model_dump(), fingerprint=fingerprint)
    )

    await stage.call(
        payloads.OPERATOR_ACTION_ACTIVITY, build_input(saga, "confirm", "none", {"name": other.name})
    )

    assert (
        await stage.ledger.undo_begin(saga.at(1), UndoBeginRequest(ttl=1, whole=False))
    ).conflict == other.id


@pytest.mark.parametrize("is_keyed", [False, True, None])
async def test_confirmed_id_of_a_keyless_call_is_recorded_and_decides_no_conflict(
    stage: Stage, is_keyed
) -> None:
    async def pay(world: str, name: str) -> str: ...

    async def refund(payment: str) -> None: ...

    tool = undoable(
        activity.defn(name=f"pay_{is_keyed}")(pay),
        undo=activity.defn(name=f"refund_{is_keyed}")(refund),
        undo_args=lambda _, payment: [payment],
        idempotent=True,
        undo_idempotent=True,
        creates=True,
    )
    stage.register(tool)
    sagas = [await stage.add("intended", owner="gone", tool=tool, isolation=StepIsolation()) for _ in "ab"]
    for saga in sagas:
        await stage.ledger.remember(
            saga.at(1), 1, dump_baseline(Baseline(lookup="absent", is_keyed=is_keyed))
        )
        await stage.ledger.fence(saga.at(1))
        await stage.ledger.settle(saga.at(1), SettleRequest(RecordState.IN_DOUBT))
        confirmation = build_input(saga, "confirm", "none", "pay_1").model_copy(update={"tool": tool.name})
        await stage.call(payloads.OPERATOR_ACTION_ACTIVITY, confirmation)

    admission = await stage.ledger.undo_begin(sagas[0].at(1), UndoBeginRequest(ttl=1, whole=False))

    assert admission.conflict is None
    assert ("found_id" in (admission.stored_facts or {})) is (is_keyed is False)


async def test_step_cannot_be_declared_absent_while_an_attempt_is_in_flight(stage: Stage) -> None:
    saga = await add_unresolved(stage, "in_doubt", "none", ttl=3600)

    rejection = await stage.get_rejection(
        payloads.OPERATOR_ACTION_ACTIVITY, build_input(saga, "absent", "none")
    )

    assert ("in flight" in rejection, await stage.read(saga)) == (True, "unwinding 0: in_doubt")


async def test_retried_activity_records_its_decision_once_also_after_a_takeover(stage: Stage) -> None:
    saga = await add_unresolved(stage, "stuck", "finds")
    await stage.ledger.claim(saga.id, 0, "another undo")
    params = build_input(saga, "waive", "finds")

    results = [
        await stage.call(payloads.OPERATOR_ACTION_ACTIVITY, params, workflow_run_id="same") for _ in range(2)
    ]

    assert [result.state for result in results] == ["resolved"] * 2
    assert "is now resolved" in await stage.get_rejection(payloads.OPERATOR_ACTION_ACTIVITY, params)
