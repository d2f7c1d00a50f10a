"""When `resume` refuses, what its preview says, and which run it resets. `closed_runs.py` explains the notation."""

from temporalio.api.history.v1 import HistoryEvent

from rescind._core.resume._closed_run import describe_stop
from rescind._core.temporal_reads._workflow_status import (
    OwnerWorkflowStatus,
    SagaWorkflowState,
    describe_owner_workflow,
)
from tests.rescind.resume.closed_runs import SAGA, Records, Run
from tests.support.cases import table

WAIT = "Label:failed | Label/ask | Label/decision:open"
OLD_PIVOT = "Pay/pivot(0.7.0) | Pay |"
LONG_READ = "read" * 30


@table(
    "line, subject",
    {
        "the ledger has no pivot": ("... terminate; Pay unlisted", "pivot"),
        "the pivot was called before a continue-as-new": ("read | unwind |; Pay done", "pivot"),
        "the cancellation preceded the pivot": ("cancel | ... unwind |", "pivot"),
        "another saga has run since": ("... k~Van | k~seal | terminate", "order~k"),
        "another saga has run a quick step since": ("... local.~Van | terminate", "order"),
        "another saga is still open": ("k~Van | ... terminate", "order~k"),
        "another saga is still unwinding": ("k~Van | k~unwind | ... terminate", "order~k"),
        "another saga commits at the point": ("k~Van | ... k~seal | terminate", "order~k"),
        "a local commit does not hide that": ("k~Van | ... local.~seal k~seal | terminate", "order~k"),
        "the saga without a key commits locally at the point": ("~Van | ... local.~seal | complete", "order"),
        "another saga reports later": ("k~Van | ... | k~report | terminate", "order~k"),
        "a step of the saga without a key still ran": ("~Van:open | ... -~Van | terminate", "order"),
        "a fallback preceded the error": (
            f"... {WAIT} | Label/answer | Card | unwind | report(Label) |; Label replaced",
            "Label#1",
        ),
        "a signal could change an applied step": ("... Card:open Van:open signal terminate", "Card#1"),
        "the workflow completed after a later signal": ("... unwind | report | signal | complete", "signals"),
        "that signal is the point itself": (
            f"... no_worker signal | {WAIT} | Label/answer | unwind | report | complete; Label rejected",
            "signals",
        ),
        "a later Update began a saga that was refused": (
            "... unwind | report | update(pay) k~is_key_used | terminate",
            "Updates",
        ),
        "that Update arrived at the point": ("... update(pay) k~is_key_used unwind | terminate", "Updates"),
        "a child ends with its parent": ("child(TERMINATE):open | ... terminate", "papers"),
        "that child is not the first open work": (
            "nexus:open child(TERMINATE):open | ... terminate",
            "papers",
        ),
    },
)
async def test_unsafe_reset_is_refused(line, subject):
    assert subject in (await Records.of(line).plan()).obstacle


@table(
    "line",
    {
        "another saga had committed": "k~Van | k~seal | ... terminate",
        "another saga had reported": "k~Van | k~report | ... terminate",
        "another saga had reported locally": "k~Van | local.k~report_locally | ... terminate",
        "the saga without a key had committed locally": "~Van | local.~seal | ... terminate",
        "another saga was refused without a message": "... unwind | report | k~is_key_used | terminate",
        "an activity's argument only looks like a saga": '... cheque({"saga":"a/b"}) unwind | signal | terminate',
        "the block survived a replaced step": (
            f"... {WAIT} | Label/answer | Card | unwind | report |; Label replaced"
        ),
        "the signal preceded the applied step": "... signal | Card:open terminate",
        "the workflow completed without a later message": "... signal | unwind | report | complete",
        "a later signal began nothing": "k~is_key_used | ... read | unwind | report | signal | terminate",
        "the run saw its child end": "child(TERMINATE):open | ... -child | terminate",
        "the child starts again": "... child(TERMINATE):open | terminate",
        "the child had not started": "unstarted_child(TERMINATE):open | ... terminate",
        "the child has outlived its cancellation": "child(REQUEST_CANCEL):open | ... terminate",
        "the child is Rescind's own": "rescind.Reconcile(TERMINATE):open | ... terminate",
    },
)
async def test_safe_reset_is_not_refused(line):
    assert (await Records.of(line).plan()).obstacle is None


async def test_refusal_for_a_child_that_closed_unseen_names_the_manual_reset():
    line = "child:open | ... *terminate"
    plan = await Records.of(line, running=[]).plan()
    assert all(
        part in plan.obstacle for part in ("papers", "`temporal workflow reset`", str(Run(line).marks["*"]))
    )


async def test_workflow_that_is_gone_or_still_runs_is_not_reset():
    records = Records.of("... read |", running=["run-1"])
    plans = [await records.plan(), await records.plan(OwnerWorkflowStatus(SagaWorkflowState.GONE, "gone"))]
    assert [(bool(plan.obstacle), plan.event_id) for plan in plans] == [(True, 0), (True, 0)]


async def test_history_that_the_codec_cannot_decode_is_not_reset():
    records = Records.of("... Courier/begin | courier | Courier/finish | named_timer | terminate")
    records.data_converter = Records({}, [], saga="another/run").data_converter
    assert (await records.plan()).obstacle


async def test_workflow_whose_id_was_used_again_is_not_reset():
    records = Records.of("... terminate")
    owner = await describe_owner_workflow(records, SAGA)
    records.histories["newer"] = []
    assert (await records.plan(owner)).obstacle


@table(
    "line, children",
    {
        "the child starts again": ("... read | child | terminate", ("papers",)),
        "it is kept": ("child | ... terminate", ()),
    },
)
async def test_saga_that_only_the_ledger_knows_is_not_disturbed(line, children):
    plan = await Records.of(line, later_sagas={children: "shop/papers/papers-1~visa"}).plan()
    assert "papers~visa" in plan.obstacle.split()


@table(
    "line, calls",
    {
        "each call from the point on is named once": (
            "... early | Card | read | cheque | read |",
            ["read", "cheque"],
        ),
        "steps and Rescind's calls are not": (
            f"... local.Van:failed local.seal {WAIT} rescind.Reconcile send_signal(look_again) |; "
            "Van failed, Label failed",
            [],
        ),
        "an activity that still ran starts again": ("cheque:open | ... -cheque |", ["cheque"]),
        "so does one that never ended": ("cheque:open | ... terminate", ["cheque"]),
        "a child that still ran does not": ("child:open | ... -child |", []),
        "a local activity is a call": ("local.early | ... local.cheque", ["cheque"]),
        "so are children, operations and signals": (
            "... child nexus send_signal(paid) |",
            ["child", "post/parcels/courier", "the signal paid"],
        ),
        "a call after the block is repeated": ("... unwind | report | cheque |", ["cheque"]),
        "a declared read is left out": ("Pay/pivot(read) | Pay | read cheque |", ["cheque"]),
        "another saga's declaration does not count": (
            "... k~Pay/pivot(read) | k~seal | Card | read |",
            ["read"],
        ),
        "a model request is left out": ("... invoke_model_activity |", []),
        "an agent's tool has its own name": ('... agent__shop__call_tool({"name":"refund"}) |', ["refund"]),
        "a remote step's call is left out": (
            "... Courier/begin | cheque courier |; Courier failed",
            ["cheque"],
        ),
        "so is its Nexus operation": ("... Courier/begin | nexus |; Courier failed", []),
        "a result may look like the ledger's": (
            '... cheque({"state":"intended","began_at":1}) |',
            ["cheque"],
        ),
        "a second call of that activity is named": (
            "... Courier/begin | courier | courier |; Courier failed",
            ["courier"],
        ),
        "so is one before the ledger's answer": ("... Courier/begin courier |; Courier failed", ["courier"]),
        "each attempt of a remote step is left out": (
            "... Courier/begin | courier:failed | Courier/finish | Courier/begin | courier |; Courier failed",
            [],
        ),
        "a report's silence does not make a read": ("... in_block(read) read | unwind | report |", ["read"]),
        "it does in a run that lacks the pivot's announcement": ("Pay | in_block(read) read | report |", []),
        # 0.7.0 recorded no `read_only_calls`. Each report here lists `cheque` as its only undeclared call.
        "in 0.7.0, it does too": (
            f"{OLD_PIVOT} in_block(read) read in_block(cheque) cheque | unwind | report |",
            ["cheque"],
        ),
        "in 0.7.0, so does a local report's": (f"{OLD_PIVOT} in_block(read) read | local.report_locally", []),
        "in 0.7.0, a read may have a long name": (
            f"{OLD_PIVOT} in_block({LONG_READ}) {LONG_READ} | report |",
            [],
        ),
        "in 0.7.0, a handler's call is no read": (
            f"{OLD_PIVOT} in_block(read) read credit | report |",
            ["credit"],
        ),
        "in 0.7.0, a child is no read": (f"{OLD_PIVOT} in_block(child) child | report |", ["child"]),
        "in 0.7.0, a report misses a call beside it": (f"{OLD_PIVOT} in_block(read) read report |", ["read"]),
        "in 0.7.0, nothing is a read without a report": (
            f"{OLD_PIVOT} in_block(read) read | seal | unwind |",
            ["read"],
        ),
    },
)
async def test_preview_names_the_calls_that_are_made_again(line, calls):
    assert (await Records.of(line).plan()).repeated_calls == calls


@table(
    "line, warnings",
    {
        "an ordinary failure": (
            f"... read | {WAIT} | Label/look | unwind | report(Label) |; Label failed",
            [],
        ),
        "calls after a failed step": (
            "... Label:failed | cheque | credit |; Label failed",
            ["cheque credit `keep`"],
        ),
        "a call after a failed quick step": (
            "... local.Label:failed | Label/ask | cheque |; Label was_held",
            ["cheque"],
        ),
        "a call as the block ends": ("... unwind cheque |", ["cheque"]),
        "a call before the failure": (
            "... Label/approval(granted) | cheque Label:failed |; Label failed",
            [],
        ),
        "a call after a failure that was settled": ("... Label:failed | cheque |; Label called_again", []),
        "a declared read after the failure": (
            "Pay/pivot(read) | Pay | Label:failed | read |; Label failed",
            [],
        ),
        "a rejected step that keeps its input": (f"... {WAIT} Card |; Label rejected", ["Label#1"]),
        "a rejected step that is called again": (f"... {WAIT} |; Label rejected", []),
        "a failed step that keeps its input": (f"... {WAIT} Card |; Label failed", []),
        "an undo before the point": ("... Van | Van/undo |; Van undone", []),
        "an undo at the point": ("... Van | Van/undo:failed |; Van undone", ["Van#1 `keep` `undo`"]),
        "an undo after a cancellation": (
            "... Van | read:open cancel | Van/rollback | unwind |; Van undone",
            ["Van#1"],
        ),
        "an undo outside the history": ("... Van |; Van undone", ["Van#1"]),
        "a quick step's call is not its undo": ("... local.Van |; Van undone", ["Van#1"]),
        "another saga's undo does not explain it": (
            "k~Van/undo | k~report | ... Van |; Van undone",
            ["Van#1"],
        ),
        "a signal that could change a call": ("... read:open signal terminate", ["signals"]),
        "a signal that is the point itself": (
            f"... no_worker signal | {WAIT} |; Label rejected",
            ["signals"],
        ),
        "a signal with no call to change": ("... signal terminate", []),
        "a signal before the point": ("... signal | read |", []),
        "an inherited timer that is overdue": ("timer:open | ... terminate", ["timer"]),
        "a timer whose firing is the point itself": (
            "timer:open | ... no_worker -timer | terminate",
            ["timer"],
        ),
        "an inherited timer with time left": ("timer(60):open | ... terminate", []),
        "timers that have ended or start again": ("timer | ... timer:open terminate", []),
        "an inherited Nexus operation": ("nexus:open | ... terminate", ["post/parcels/courier"]),
        "an operation whose end was seen": ("nexus:open | ... -nexus | terminate", []),
        "an inherited child or activity": ("child:open cheque:open | ... terminate", []),
    },
)
async def test_preview_warns_of_what_may_go_differently(line, warnings):
    """Each expected warning is given by what it must name."""
    plan = await Records.of(line).plan()
    assert not plan.may_fail_again
    for warning, subjects in zip(plan.warnings, warnings, strict=True):
        assert all(subject in warning for subject in subjects.split())


@table(
    "line, awaited, recomputed",
    {
        "the new run asks for itself": (f"... Card | {WAIT} | terminate; Label failed", [], []),
        "it inherits a wait": (f"... {WAIT} Card | terminate; Label failed", ["Label#1"], []),
        "the reset discards the result of its request": (
            "... Label:failed | Label/ask:open Card | no_worker -Label/ask | terminate; Label failed",
            [],
            [],
        ),
        "the wait had been answered": (f"... {WAIT} | Label/answer | Card |; Label called_again", [], []),
        "a step outlived its workflow": ("... Card:open Label:open terminate; Label failed", [], ["Card#1"]),
        "its arguments were computed for its approval": (
            "... Card/approval(granted) | Card:open terminate",
            [],
            [],
        ),
    },
)
async def test_plan_lists_inherited_waits_and_recomputed_steps(line, awaited, recomputed):
    plan = await Records.of(line).plan()
    assert (plan.awaited_steps, plan.recomputed_steps) == (awaited, recomputed)


FIRST_RUN = "early signal | ... *Label:failed | terminate; Label failed"
RESET = "early signal | reset(run-1) | Pay/pivot |"


@table(
    "later_runs, repeated",
    {
        "it did nothing else": ([f"{RESET} Pay:KeyReused | unwind |"], []),
        "it made a call, and then a task failed": ([f"{RESET} Pay:KeyReused | cheque | bug |"], ["cheque"]),
        "it stored its report locally": ([f"{RESET} Pay:KeyReused | unwind | local.report_locally"], []),
        "its own step failed": ([f"{RESET} Pay:KeyReused | Card/approval | Card:failed |"], []),
        "it completed a step that the first run had called": ([f"{RESET} Pay:KeyReused Label |"], []),
        "it was reset in vain again": (
            [f"{RESET} Pay:KeyReused | cheque |", f"{RESET} reset(run-2) | Pay:KeyReused | credit |"],
            ["credit", "cheque"],
        ),
    },
)
async def test_reset_that_changed_a_call_is_passed_over(later_runs, repeated):
    records = Records.of(FIRST_RUN, *later_runs)
    plan = await records.plan()
    assert (plan.run_id, plan.base_run_id) == ([*records.histories][-1], "run-1")
    assert (plan.event_id, plan.repeated_calls) == (Run(FIRST_RUN).marks["*"], repeated)
    assert (plan.obstacle, plan.warnings, plan.may_fail_again) == (None, [], False)
    assert "anna" in plan.stopped_by


@table(
    "line",
    {
        "it changed no call": f"{RESET} Pay | Label:failed |",
        "it received a signal": f"{RESET} Pay:KeyReused | signal |",
        "it completed a step of its own": f"{RESET} Pay:KeyReused | Card |",
        "it began another saga": f"{RESET} Pay:KeyReused | k~Van | k~seal |",
        "Temporal has deleted the run before it": "reset(run-0) | Pay/pivot | Pay:KeyReused |",
    },
)
async def test_later_run_is_reset_itself(line):
    plan = await Records.of(FIRST_RUN, line).plan()
    assert (plan.run_id, plan.base_run_id, plan.stopped_by) == ("run-2", "", None)


async def test_saga_that_ended_before_a_failed_reset_does_not_keep_that_run():
    before = "k~Van | k~seal |"
    plan = await Records.of(
        f"{before} ... terminate", f"{before} reset(run-1) | Pay:KeyReused | cancel |"
    ).plan()
    assert (plan.base_run_id, plan.obstacle, "bert" in plan.stopped_by) == ("run-1", None, True)


@table(
    "first_run", {"the call is at the point": "... Card:open terminate", "it was never made": "... terminate"}
)
async def test_plan_warns_if_it_must_send_a_rejected_call_again(first_run):
    plan = await Records.of(first_run, "... reset(run-1) | Card:KeyReused |").plan()
    assert (plan.may_fail_again, ["Card#1" in warning for warning in plan.warnings]) == (True, [True])


@table(
    "kind, fields, words",
    {
        "a termination": (
            "terminated",
            {"identity": "anna", "reason": "fraud"},
            ["terminated", "anna", "fraud"],
        ),
        "a cancellation": (
            "cancel_requested",
            {"identity": "anna", "cause": "fraud"},
            ["cancelled", "anna", "fraud"],
        ),
        "a parent's cancellation": (
            "cancel_requested",
            {"identity": "history-service", "external_workflow_execution": {"workflow_id": "trip"}},
            ["trip"],
        ),
        "an anonymous termination": ("terminated", {}, ["terminated"]),
        "a very long reason": ("terminated", {"reason": "fraud " * 10_000}, ["fraud"]),
    },
)
def test_stop_is_described_with_its_author_and_reason(kind, fields, words):
    text = describe_stop(HistoryEvent(**{f"workflow_execution_{kind}_event_attributes": fields}))
    assert (sorted(words, key=text.index), len(text) < 10_000) == (words, True)
