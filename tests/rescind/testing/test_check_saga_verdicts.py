"""`check_saga` rejects broken sagas for the right reason, and accepts correct ones."""

import uuid
from datetime import timedelta

import pytest
from temporalio.client import Client
from temporalio.worker import Worker

from rescind.testing import Fault, RunVerdict, SagaNotTried
from tests.rescind.testing.scripted import ACTIVITIES, DynamicScripted, Scripted, read_order

pytestmark = pytest.mark.release

SILENT, DIFFERENT = RunVerdict.SILENT, RunVerdict.DIFFERENT
QUICK_FAULTS = [
    fault for fault in Fault if fault not in (Fault.KILLED, Fault.REPEATED, Fault.REPEATED_REQUEST_LOST)
]
"""The scripted activities know only order IDs, so their input must not repeat."""

BROKEN = {
    "forgotten refund": ("[stock untracked parcel]", Fault.FAILS, SILENT, "payment"),
    "forgotten refund next to an alert": ("[untracked unclassified]", Fault.FAILS, SILENT, "payment"),
    "forgotten refund of the last step": ("[stock untracked]", Fault.REGRETTED, SILENT, "payment"),
    "step before the block": ("payment [parcel]", Fault.FAILS, SILENT, "payment"),
    "step after a commit that is not final": ("[stock] mail", Fault.LOST, SILENT, "mail"),
    "undo does nothing": ("[empty_undo parcel]", Fault.FAILS, SILENT, "payment"),
    "undo removes another row": ("[stock wrong_row]", Fault.TERMINATED, SILENT, "payment"),
    "partial refund that satisfies the lookup": ("[partial_undo]", Fault.REGRETTED, SILENT, "fee"),
    "undo claims to be exact": ("[claims_exact]", Fault.CANCELLED, SILENT, "payment"),
    "residue without an alert": ("[residue parcel]", Fault.FAILS, SILENT, "payment"),
    "double debit next to a generated ID": ("[receipt debit]", Fault.LOST_ONCE, DIFFERENT, "800"),
    "lookup finds nothing": ("[blind_lookup]", Fault.LOST, SILENT, "payment"),
    "connection error counts as refusal": ("[refuses_too_much]", Fault.LOST, SILENT, "payment"),
    "refund is not idempotent": ("[double_refund parcel]", Fault.LOST_ONCE, SILENT, "credit"),
    "refund of a declined payment": ("[unsafe_if_unsure]", Fault.FAILS, SILENT, "credit"),
    "ships although the payment failed": ("[payment? parcel]", Fault.FAILS, DIFFERENT, "parcel"),
    "fallback without a savepoint": ("[flight+transfer||train]", Fault.FAILS, DIFFERENT, "flight"),
    "savepoint with a broken undo": ("[empty_undo+transfer|train]", Fault.FAILS, DIFFERENT, "payment"),
    "fallback is not idempotent": ("[flight|debit]", Fault.LOST_ONCE, DIFFERENT, "800"),
    "fallback has no undo": ("[flight|untracked parcel]", Fault.FAILS, SILENT, "payment"),
    "ships with an unpaid label": ("[payment? label]", Fault.FAILS, DIFFERENT, "paid=False"),
    "undo wipes a committed saga": ("[a: stock bus] [b: greedy_undo parcel]", Fault.FAILS, DIFFERENT, "bus"),
    "restart charges again": ("keyed", Fault.RESTARTED, DIFFERENT, "payment"),
    "second saga has a broken undo": ("[a: stock] [b: empty_undo parcel]", Fault.FAILS, SILENT, "payment"),
}

CORRECT = {
    "generated values": ("[receipt payment]", {}),
    "concurrent steps": ("[stock&payment]", {}),
    "two fallbacks": ("[flight+transfer|train|bus]", {}),
    "final commit": ("[! payment] mail", {}),
    "two sagas": ("[a: stock] [b: payment]", {}),
    "listed leftover": ("[mail payment]", {"leftovers": ["s_mail"]}),
    "optional step": ("[stock parcel?]", {"optional": ["s_parcel"]}),
}


@pytest.fixture
def check(check_rescind_saga):
    def run(script, workflow=Scripted, world=read_order, **options):
        return check_rescind_saga(
            workflow, lambda: (uuid.uuid4().hex, script), world, activities=ACTIVITIES, **options
        )

    return run


@pytest.mark.one_case
@pytest.mark.parametrize("mistake", BROKEN)
async def test_broken_saga_fails_with_expected_verdict_and_effect(check, mistake):
    """The run with the fault that exposes the mistake fails, and shows the wrong effect."""
    script, fault, verdict, effect = BROKEN[mistake]
    report = await check(script, faults=[fault])
    assert {point.found for point in report.wrong} == {verdict}, str(report)
    assert any(effect in left.what for point in report.wrong for left in point.left), str(report)


@pytest.mark.one_case
@pytest.mark.parametrize("shape", CORRECT)
async def test_correct_saga_passes_without_alerts(check, shape):
    """Every run passes without an alert."""
    script, options = CORRECT[shape]
    report = (await check(script, faults=QUICK_FAULTS, **options)).require()
    assert RunVerdict.TOLD not in {point.found for point in report.points}, str(report)
    assert Fault.RESTARTED in {point.fault for point in report.points}


async def test_undo_after_the_block_gets_its_faults(check):
    """The call after the commit fails the workflow, so a recovery workflow undoes the payment."""
    report = await check("[payment] mail", faults=[Fault.FAILS, Fault.FAILS_ONCE])
    undos = [point for point in report.require().points if point.fault is Fault.FAILS_ONCE]
    assert [(point.step, point.after, point.found) for point in undos] == [
        ("undo of s_payment", "s_mail", RunVerdict.CLEAN)
    ]


async def test_leftover_with_an_alert(check):
    """A step in doubt passes, because it is escalated."""
    report = await check("[stock unclassified]", faults=[Fault.LOST])
    assert [point.found for point in report.require().points] == [RunVerdict.CLEAN, RunVerdict.TOLD]


async def test_business_failure_that_alerts_is_not_ok(check):
    """It still passes, and the report names the declaration with which the other step is ok."""
    report = (await check("[declines unclassified]", faults=[Fault.FAILS, Fault.LOST])).require()
    rows = dict(
        zip(((point.step, point.fault) for point in report.points), str(report).split("\n"), strict=False)
    )
    assert [key for key, row in rows.items() if not row.startswith("ok")] == [("s_unclassified", Fault.FAILS)]
    assert "rejected=NON_RETRYABLE" in rows["s_unclassified", Fault.FAILS]
    assert "operator" not in rows["s_declines", Fault.FAILS]
    assert "lookup=" in rows["s_declines", Fault.LOST]


@pytest.mark.parametrize(
    ("step", "is_right", "fix"),
    [("single_refund", True, "`undo_idempotent=True`"), ("double_refund", False, "`undo_idempotent=False`")],
)
async def test_lost_response_of_a_keyless_undo_names_the_keyword(check, step, is_right, fix):
    report = await check(f"[{step} parcel]", faults=[Fault.LOST_ONCE])
    [point] = [point for point in report.points if point.step == f"undo of s_{step}"]
    assert (point.is_right, fix in point.advice) == (is_right, True), str(report)


async def test_lookup_that_fails_slowly(check):
    """The step is escalated instead of being looked up forever."""
    report = await check("[slow_lookup]", faults=[Fault.LOST])
    assert [point.found for point in report.points] == [RunVerdict.TOLD]


async def test_other_task_queue(check):
    """Steps on a queue in `workers` get faults, and are compensated there."""
    workers = {"shipping": {"activities": ACTIVITIES}}
    report = await check("[stock parcel@shipping]", workers=workers, faults=[Fault.TERMINATED])
    assert [(point.step, point.left) for point in report.require().points] == [
        ("s_stock", ()),
        ("s_parcel", ()),
    ]


async def test_activity_on_a_worker_outside_the_check(check, private_temporal):
    """The check fails and names the activity."""
    async with Worker(await Client.connect(private_temporal), task_queue="outside", activities=ACTIVITIES):
        with pytest.raises(SagaNotTried, match="s_mail on task queue 'outside'"):
            await check("[stock mail@outside]")


async def test_task_queue_without_a_worker(check):
    """The error names the queue. The final snapshot holds each timed-out run until it has scheduled its activity."""
    handles = []

    async def note_run(handle):
        handles.append(handle)

    async def wait_until_scheduled(_):
        for handle in handles:
            async for event in handle.fetch_history_events(wait_new_event=True):
                if event.HasField("activity_task_scheduled_event_attributes"):
                    break
        return []

    with pytest.raises(SagaNotTried, match="'unserved'"):
        await check(
            "mail@unserved", world=wait_until_scheduled, people=note_run, patience=timedelta(seconds=0.1)
        )


async def test_dynamic_workflow_is_checked_under_given_type(check):
    """It runs under the given type."""
    report = await check("", DynamicScripted, workflow_type="[stock parcel]", faults=[Fault.FAILS])
    assert report.require().steps == ("s_stock", "s_parcel")
