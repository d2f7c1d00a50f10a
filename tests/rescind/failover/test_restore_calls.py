"""Each argument reaches its parameter of the SQL function, and what is sensitive is encrypted."""

import json
from datetime import timedelta
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest

from rescind._core._timings import TIMINGS
from rescind._core.encryption._keys import KeyRing
from rescind._core.ledger import _restore_calls
from rescind._core.ledger._restore_calls import ActivityAttempt, IncompleteEffect, RestoredStep
from rescind._core.ledger._results import EffectAddress
from rescind._core.ledger._values import encrypt_parameter
from rescind._core.protocol._states import GateState, RecordState, SagaState
from rescind._core.protocol._system_workflows import undo_id
from rescind.ledger import LedgerBehind
from tests.rescind.failover.builders import (
    HOUR,
    KEY,
    KEYS,
    SAGA,
    SAGA_ID,
    START,
    VERIFIED,
    RecordingLedger,
    assert_fields,
    claim,
    repair,
    with_input,
)
from tests.support.cases import table

AT = EffectAddress(SAGA_ID, 0, KEY, (3,))
PLACE = {"saga_id": SAGA_ID, "effect_key": KEY, "place": [3]}
CHARGE = RestoredStep(tool="charge", origin={}, request="asked")
COUNTS = {"n": 4, "behind": None, "synced_at": START.isoformat(), "now": START.isoformat()}


@table(
    "send, expected",
    {
        "record_task_queue": (
            lambda ledger: ledger.record_task_queue("ns", "orders", has_marker=True),
            {"namespace_id": "ns", "task_queue": "orders", "has_marker": True},
        ),
        "record_scanned_runs": (
            lambda ledger: ledger.record_scanned_runs("ns", "pause", {"run"}),
            {"namespace_id": "ns", "repair_id": "pause", "run_ids": ["run"]},
        ),
        "finish_repair": (
            lambda ledger: ledger.finish_repair("ns", "02", "anna"),
            {"namespace_id": "ns", "checked_timeline": "02", "who": "anna"},
        ),
        "the end of a request": (
            lambda ledger: ledger.restore_request_end(AT, GateState.EXPIRED),
            {"new_state": "expired"},
        ),
        "a step without a result": (lambda ledger: ledger.restore_step(AT, CHARGE), {"result_body": None}),
        "an attempt with a before-image": (
            lambda ledger: ledger.restore_attempt(AT, CHARGE, ["old"]),
            PLACE | {"request_body": '"asked"', "before_image": '"old"'},
        ),
        "an attempt without one": (
            lambda ledger: ledger.restore_attempt(AT, CHARGE, []),
            {"before_image": None},
        ),
        "an attempt before which nothing existed": (
            lambda ledger: ledger.restore_attempt(AT, CHARGE, [None]),
            {"before_image": '{"$json":"null"}'},
        ),
        "a seal": (
            lambda ledger: ledger.restore_saga(SAGA_ID, SagaState.SEALED),
            {
                "saga_id": SAGA_ID,
                "wanted": "sealed",
                "claim_epoch": 0,
                "claimant": None,
                "keys": [],
                "author": {},
            },
        ),
    },
)
async def test_write_returns_the_answer_of_the_ledger(send, expected):
    ledger = RecordingLedger()

    assert await send(ledger) is True
    assert_fields(*ledger.calls, **expected)


@table(
    "send, expected",
    {
        "force_repair": (
            lambda ledger: ledger.force_repair("ns", timedelta(days=2), "anna"),
            {"namespace_id": "ns", "seconds": 48 * HOUR, "who": "anna"},
        ),
        "report_attempts": (
            lambda ledger: ledger.report_attempts([ActivityAttempt(SAGA_ID, KEY, START, n) for n in (1, 2)]),
            {"sagas": [SAGA_ID] * 2, "keys": [KEY] * 2, "scheduled_times": [START] * 2, "attempts": [1, 2]},
        ),
        "complete_effect": (
            lambda ledger: ledger.complete_effect(
                IncompleteEffect(SAGA_ID, KEY, "charge", None), {"late": 1}
            ),
            {"saga_id": SAGA_ID, "effect_key": KEY, "settings": {"late": 1}},
        ),
    },
)
async def test_write_without_an_answer_passes_its_arguments(send, expected):
    await send(ledger := RecordingLedger())
    assert_fields(*ledger.calls, **expected)


async def test_worker_without_attempts_reports_nothing():
    await (ledger := RecordingLedger()).report_attempts([])
    assert ledger.calls == []


async def test_claim_is_restored_with_its_epoch_steps_and_requester():
    done = await repair([with_input(claim(epoch=2, requester=VERIFIED), steps=["charge#1"])])

    [restored] = done.calls_to("restore_saga")
    assert_fields(restored, wanted="committed", claim_epoch=2, keys=[KEY], claimant=undo_id(SAGA))
    assert_fields(restored.author, who="anna@example.com", identity="ssh")


async def test_only_a_comparison_counts_a_sweep_or_fails_on_a_ledger_that_is_behind():
    ledger = RecordingLedger(compare_sweep_count=[COUNTS, *[COUNTS | {"behind": 7}] * 2])

    assert await ledger.compare("ns", 3, is_look=True) == 4
    with pytest.raises(LedgerBehind):
        await ledger.compare("ns", 7, is_look=False)
    assert (await ledger.read_sweeps("ns")).behind == 7
    assert [(each.namespace_id, each.remembered, each.is_look) for each in ledger.calls] == [
        ("ns", 3, True),
        ("ns", 7, False),
        ("ns", None, False),
    ]


async def test_doubt_keeps_its_deadline_and_reason():
    ledger = RecordingLedger(mistrust={"state": "in_doubt"})

    assert await ledger.mistrust(AT, late=30, why="restored") is RecordState.IN_DOUBT
    assert_fields(*ledger.calls, **PLACE, late=30, why="restored")
    assert "restored" not in await encrypt_parameter(KeyRing(KEYS), ledger.calls[0].why)


async def test_worker_reports_its_queue_and_the_last_write_that_it_knows_of():
    status = {"is_paused": True, "is_repairer": False, "timeline": None, "has_incomplete": False}
    ledger = RecordingLedger(watch_timeline=status | {"complete_at": START.isoformat(), "paused_seconds": 1})

    found = await ledger.watch_timeline("ns", "worker", task_queue="orders", seen=START)

    assert (found.is_paused, found.has_due_waiters) == (True, False)
    assert_fields(*ledger.calls, namespace_id="ns", worker="worker", task_queue="orders", seen=START)


async def test_lossless_declaration_first_waits_for_the_reports_of_the_workers(monkeypatch):
    ledger, waits = RecordingLedger(declare_lossless={"evidence": "a lost write"}), []
    sleep = AsyncMock(side_effect=lambda seconds: waits.append((seconds, len(ledger.calls))))
    monkeypatch.setattr(_restore_calls, "asyncio", SimpleNamespace(sleep=sleep))
    monkeypatch.setattr(TIMINGS, "failover_report_seconds", 7)

    assert await ledger.declare_lossless("ns", "02", "anna") == "a lost write"
    assert_fields(*ledger.calls, namespace_id="ns", checked_timeline="02", who="anna")
    assert waits == [(7, 0)]


async def test_reads_return_decoded_values():
    ledger = RecordingLedger(
        plan_scan={
            "repair": "pause",
            "complete_at": START.isoformat(),
            "task_queues": None,
            "scanned": ["run"],
        },
        effect_states={KEY: "applied"},
        list_incomplete={
            "effects": [{"saga": SAGA_ID, "key": KEY, "tool": "charge", "request": {"$json": "null"}}]
        },
    )

    assert (await ledger.plan_scan("ns")).scanned == {"run"}
    assert (await ledger.effect_states({KEY}))[KEY] is RecordState.APPLIED
    assert await ledger.list_incomplete("ns", "orders", {"charge"}) == [
        IncompleteEffect(SAGA_ID, KEY, "charge", None)
    ]
    plan, states, incomplete = ledger.calls
    assert (plan.namespace_id, states.keys) == ("ns", [KEY])
    assert_fields(incomplete, namespace_id="ns", task_queue="orders", tools=["charge"])


def test_step_claims_nothing_that_its_source_has_not_stated():
    assert_fields(
        CHARGE, state="intended", attempt=0, activity_attempts=0, in_flight=0, changed=True, is_new=False
    )


async def test_encrypted_ledger_can_read_only_what_its_sql_needs_of_a_step():
    secret = "top secret"
    step = RestoredStep(
        tool="charge",
        origin={"run_id": "run", "headers": {"tenant": secret}, "system": secret, "default_fields": [secret]},
        request=secret,
        result=secret,
        error=secret,
        restoration={"grade": "residue", "detail": secret},
        undo_reason={"kind": "failed", "message": secret},
        labels={"workflow_type": "Order", "reference": secret},
    )
    await (ledger := RecordingLedger(KEYS)).restore_step(AT, step)
    await ledger.restore_attempt(AT, step, [secret])

    for write in ledger.calls:
        sent = {name: await encrypt_parameter(KeyRing(KEYS), value) for name, value in write.raw.items()}
        assert "secret" not in str(sent)
        stored = json.loads(sent["step"])
        assert (stored["restoration"]["grade"], stored["undo_reason"]["kind"]) == ("residue", "failed")
        assert (stored["origin"]["run_id"], bool(stored["labels"]["reference_keys"])) == ("run", True)
