"""The workflow task to which `resume` resets a run. `closed_runs.py` explains the notation."""

import pytest

from tests.rescind.resume.closed_runs import Records, Run

WAIT = "Label:failed | Label/ask | Label/decision:open"
LONG_STEP = "Van" * 80

AFTER_APPLIED_STEPS = {
    "the point follows the pivot": "... *read | read | ^terminate",
    "it follows the last applied step": "... read | Van | Card | *read | ^terminate",
    "it precedes the read for a failed step": "... *read | Label:failed | ^terminate; Label failed",
    "it follows a call, and not only its approval": (
        "... Card/approval(granted) | Card | *read | ^terminate"
    ),
    "it follows a step's last call": "... Card:failed | Card | *read | ^terminate",
    "it need not follow a step's lookup": "... Card:timed_out | *Card/settle(applied) | ^terminate",
    "it follows a quick step": "... Card/approval(granted) | local.Card | *read | ^terminate",
    "a quick step took effect despite its error": (
        "... Card/approval(granted) | local.Card:failed | * | ^terminate"
    ),
    "such a step has a long name": f"... local.{LONG_STEP}:failed | * | ^terminate",
    "a task that failed can be repeated": "... *bug | ^terminate",
    "a step that only the ledger knows does not move it": "... * | ^terminate; Card done",
    "a step outlived its workflow": "... read | *^Card:open terminate",
    "the pivot outlived its workflow": "read | Pay/pivot | *^Pay:open terminate",
    "the pivot's announcement is the earliest point": "read | *^Pay/pivot:open terminate",
    "without a task after the call, it follows the approval": (
        "... read | Card/approval(granted) | * | ^Card:open terminate"
    ),
}

TIMERS_AND_MESSAGES = {
    "a return window stays closed once a step has begun": (
        "... timer | *Label:failed | ^terminate; Label failed"
    ),
    "it also stays closed after an undeclared call": "... named_timer | *cheque | ^terminate",
    "the point follows a window's end, and not only its start": (
        "... timer(60):open read | read | -timer | *cheque | ^terminate"
    ),
    "it follows the last of two windows": "... timer | read | timer(60):open | -timer | *cheque | ^terminate",
    "a window that closed after the last call has decided nothing": (
        "... *timer(60):open | cheque | -timer | ^terminate"
    ),
    "a step after the window moves the point further": "... timer | read | Card | *read | ^terminate",
    "a timer after the last call starts again": "... *read | timer | ^terminate",
    "a cancelled timer has decided nothing": "... *timer(60):open | -timer:canceled | read | ^terminate",
    "the wait for an operator has decided nothing": "... *operator_timer | read | ^terminate",
    "the wait for an approval has decided nothing": "... *approval_timer | read | ^terminate",
    "a timer without a summary does not hide such a wait": (
        "timer | ... *operator_timer | read | ^terminate"
    ),
    "a cleanup after a cancellation is not the block's work": "... *timer | ^cancel | cheque |",
    "a deadline that has passed must not fire at once": (
        "... timer:open Card | -timer:canceled | * | ^terminate"
    ),
    "nor must one with nine minutes left": "... timer(9):open Card | -timer:canceled | *^terminate",
    "a deadline with eleven minutes left is inherited": (
        "... timer(11):open Card | *-timer:canceled | ^terminate"
    ),
    "an overdue timer that never ended starts again": "... *^timer:open Card | terminate",
    "so does one that began with the pivot": "*^timer:open Pay/pivot | Pay | terminate",
    "a timer from before the pivot cannot be avoided": "timer:open read | ... * | ^terminate",
    "a late signal stays late": "... signal | read signal | *read | ^terminate",
    "so does one that arrived while no worker took the task": "... no_worker signal | *read | ^terminate",
    "a late Update stays late": "... read | update(withdraw) | *read | ^terminate",
    "a decision about a step is no such message": (
        "... *read | update(approve) | update(reject) | ^terminate"
    ),
    "the point comes as close to a signal as it can": (
        "... read | Label:failed | *^Label/ask | signal | terminate; Label failed"
    ),
    "after reject, a signal may have corrected the input": (
        "... *read | Label:failed | ^Label/ask | signal | Label/answer | unwind |; Label rejected"
    ),
}

BEFORE_THE_BLOCK_ENDED = {
    "a cancellation is not replayed": "... * | ^cancel | | cancel | unwind | report |",
    "the unwind is not replayed": "... *read | ^unwind | report |",
    "the saga's other activities do not end its block": "is_key_used | ... *read | ^unwind |",
    "the first unwind counts": "... *read | ^unwind | unwind | report |",
    "an activity's failure is not replayed": "... *read | ^cheque:failed | | unwind | report |",
    "nor is its timeout": "... * | ^cheque:timed_out | unwind |",
    "nor is its cancellation": "... * | ^cheque:canceled | unwind |",
    "nor is a child's failure": "... * | ^child:failed | unwind |",
    "a failure before the last step was survived": "... cheque:failed | Card | * | ^unwind | report |",
    "a step counts as begun from its first activity": (
        "... Van | *^cheque:failed | Van/undo | unwind |; Van undone"
    ),
    "a failure did not end a block that was terminated": "... *cheque:failed | ^terminate",
    "a deadline is not replayed": "... *read | ^timer | unwind | report |",
    "a call after the block does not excuse that deadline": (
        "... *^timer | unwind cheque | report | cheque |"
    ),
    "a timer before the last call was no deadline": "... timer | *read | ^unwind |",
    "a cancelled timer was no deadline": "... *timer(60):open | -timer:canceled | ^unwind |",
    "a fatal step about which nobody was asked is called again": (
        "... *Label/approval(granted) | ^Label:failed | unwind | report(Label) |; Label failed"
    ),
    "a local report names that step too": (
        "... * | ^Label:failed | unwind | local.report_locally(Label); Label failed"
    ),
    "a fatal step about which the workflow asks keeps its failure": (
        "... *Label:failed | ^Label/ask | Label/look(expired) | unwind | report(Label) |; Label failed"
    ),
    "an optional step keeps its failure": "... *Label:failed | ^unwind | report |; Label failed",
    "a call that was rejected for its arguments is sent again": "... read | *^Card:KeyReused | | terminate",
    "so is that of a quick step": "... read | *^local.Card:KeyReused | | terminate",
    "another saga's end does not count": (
        "k~Label:KeyReused | k~unwind | k~report(Label) | ... *Label:failed | ^unwind |; Label failed"
    ),
}

OPEN_WORK = {
    "a running activity is no hindrance": "... cheque:open Card | * | ^terminate",
    "the point follows a child": "... child:open Card | -child | * | ^terminate",
    "it follows a child that was terminated": "... child:open Card | -child:terminated | *^terminate",
    "it follows a Nexus operation": "... nexus:open Card | -nexus | * | ^terminate",
    "it precedes a child that never ended": "... * | ^child:open | terminate",
    "even one that began with the pivot": "*^child:open Pay/pivot | Pay | terminate",
    "a child from before the pivot is inherited": "child:open | ... * | ^terminate",
    "Rescind's own child is no hindrance": "... *rescind.Reconcile:open | ^terminate",
    "nor is a signal that was sent": "... *send_signal(paid) | ^terminate",
    "short work does not hide longer work around it": "... child:open Card | nexus | -child | *^terminate",
    "a remote call is not sent again": "... Courier/begin | courier | *Courier/finish | ^terminate",
    "a lookup does not end that call": (
        "... Courier/begin | courier | Courier/settle | *Courier/finish | ^terminate"
    ),
    "an unfinished remote call asks the ledger again": "... *^Courier/begin | courier | terminate",
    "so does its second attempt": (
        "... Courier/begin | courier:failed | *^Courier/finish Courier/begin | courier | terminate"
    ),
    "so does a remote pivot": "*^Pay/pivot Pay/begin | pay | terminate",
    "a remote step that the ledger answered sends nothing": "... Courier/begin(applied) | * | ^terminate",
    "a lookup that finds a running attempt sends nothing": (
        "... Card:timed_out | *Card/settle(intended) | ^terminate"
    ),
    "a remote call from before the pivot is no hindrance": (
        "Courier/begin | courier | ... *^terminate; Courier unlisted"
    ),
    "nor is another saga's": "... k~Courier/begin | k~seal | Card | *^terminate",
}

REQUESTS = {
    **{
        f"the new run asks again about a step that is {progress}": (
            f"... *Label:failed | ^Label/ask | Label/decision | Label/look | | terminate; Label {progress}"
        )
        for progress in ("failed", "rejected", "was_held")
    },
    **{
        f"a branch applied a step beside one that is {progress}": (
            f"... {WAIT} | Card | * | ^ | Label/answer | terminate; Label {progress}"
        )
        for progress in ("failed", "rejected", "was_held")
    },
    **{
        f"the block went on after a step that is {progress}": (
            f"... {WAIT} Card | | *Label/answer | ^terminate; Label {progress}"
        )
        for progress in ("called_again", "replaced", "done")
    },
    "it asks again about a pending step": (
        "... Label:failed | *^Label/ask | Label/look | terminate; Label pending"
    ),
    "it asks again about a step that the ledger lacks": (
        "... *Label:failed | ^Label/ask | terminate; Label unlisted"
    ),
    "a step was confirmed only after its block had ended": (
        "... Label:failed | *^Label/ask | Label/look(expired) | unwind | report(Label) |"
    ),
    "a wait is not inherited if that keeps no step": (
        "... Label:failed | *^Label/ask | Label/decision:open | Card:open terminate; Label failed"
    ),
    "a request that was answered at once is no wait": (
        "... *Label:failed | Label/ask(granted) | ^terminate; Label failed"
    ),
    "an open approval is requested again": (
        "... * | ^Card/approval | Card/decision:open | terminate; Card unlisted"
    ),
    "so is a refused one": "... * | ^Card/approval | Card/answer | terminate; Card unlisted",
    "so is the pivot's": "*^Pay/approval | Pay/decision:open | terminate",
    "a granted approval is kept": "... Card/approval | Card/decision | *Card/answer | ^Card:open terminate",
    "it is kept for a step that then failed": (
        "... *Label/approval | Label/answer | Label:failed | ^terminate; Label failed"
    ),
    "a poll is no request": "... Card | *Card/look | ^terminate",
    "an approval before the pivot is no hindrance": "Van/approval | Van | ... *^terminate; Van unlisted",
    "nor is another saga's approval": "... k~Van/approval | k~seal | Card | *^terminate",
}

UNDOS = {
    "the point follows an undo": "... Van | Van/undo | *read | ^terminate; Van undone",
    "it follows the last undo": (
        "... Van | Card | Card/undo | Van/compensate | * | ^terminate; Van undone, Card undone"
    ),
    "it follows a quick undo in a rollback": (
        "... local.Van local.Card Card/rollback | local.Van/undo | * | ^terminate; Van undone, Card undone"
    ),
    "it follows a step after the undo": "... Van | Van/undo | Card | * | ^terminate; Van undone",
    "a read for an applied step does not matter": (
        "... read | Van read | Van/undo | *^terminate; Van undone"
    ),
    "nor does an earlier failure": "... cheque:failed | Van | Van/undo | *^terminate; Van undone",
    "nor does a later failure": "... Van | Van/undo | *Label:failed | ^terminate; Van undone, Label failed",
    "a read before an undo is repeated": "... Van | *read | Van/undo | unwind | report |; Van undone",
    "so is one beside it": "... Van | *read Van/undo | unwind | report |; Van undone",
    "so is one before the workflow's own compensation": (
        "... Van | *read | Van/compensate | unwind |; Van undone"
    ),
    "so is one before a quick undo": "... Van | *read | local.Van/undo | unwind |; Van undone",
    "a failed step before an unrelated undo is repeated": (
        "... Van | *Label:failed | Van/undo | unwind | report |; Van undone, Label failed"
    ),
    "a failed compensation is repeated": "... Van | *Van/compensate:failed | unwind | report |; Van undone",
    "a failed rollback is repeated": "... Van | *Van/rollback:failed | unwind | report |; Van undone",
    "a savepoint that a read made fail stays rolled back": (
        "... Van | read | Van/rollback | *terminate; Van undone"
    ),
    "even if that ended the block": "... Van | read | Van/rollback | *unwind | report |; Van undone",
    "even if the read itself failed": "... Van | read:failed | Van/rollback | *terminate; Van undone",
    "all of its undos are kept": (
        "... Van | Card | read | Card/rollback | Van/undo_after(Card) | *terminate; Van undone, Card undone"
    ),
    "a later undo is no part of that rollback": (
        "... Van | Card | Card/rollback | *read | Van/undo | terminate; Van undone, Card undone"
    ),
    "nor is a later compensation": (
        "... Van | Card | Card/rollback | *read | Van/compensate | terminate; Van undone, Card undone"
    ),
    "an earlier rollback does not move the point back": (
        "... Card | Card/rollback | Van | *read | Van/undo | terminate; Van undone, Card undone"
    ),
    "a savepoint that a step made fail stays rolled back": (
        "... Van | Label:failed | Van/rollback(Label) | *unwind | report |; Van undone, Label replaced"
    ),
    "its read is repeated if the block failed later": (
        "... Van | *read | Label:failed | Van/rollback(Label) | unwind | report |; Van undone, Label replaced"
    ),
    "also after a further undo": (
        "... Card | Van | *read | Label:failed | Van/rollback(Label) | Card/undo | unwind | report |;"
        "Card undone, Van undone, Label replaced"
    ),
    "its read is kept if the workflow was terminated": (
        "... Van | read | Label:failed | Van/rollback(Label) | *terminate; Van undone, Label replaced"
    ),
    "its read is kept if another step ended the block": (
        "... Van | read | Van/rollback | *Label:failed | unwind | report(Label) |; Van undone, Label failed"
    ),
    "its read is kept if its refused step also ended the block": (
        "... Van | read | Label/approval(rejected) | Van/rollback(Label) | *unwind | report(Label) |; "
        "Van undone, Label unlisted"
    ),
    "no point follows the rollback after a cancellation": (
        "... Van/approval(granted) | Van | * | ^cancel | Van/rollback | unwind |; Van undone"
    ),
    "after reject, an undo is kept": f"... signal | Van | Van/undo | *{WAIT} |; Van undone, Label rejected",
    "after reject, a read is repeated despite a rollback": (
        f"... Van | *read | Van/rollback | {WAIT} |; Van undone, Label rejected"
    ),
    "after reject, a signal arrives before the undo": (
        f"... Van | *Van/undo | {WAIT} signal |; Van undone, Label rejected"
    ),
}

ROWS = [
    pytest.param(line, id=name)
    for table in (
        AFTER_APPLIED_STEPS,
        TIMERS_AND_MESSAGES,
        BEFORE_THE_BLOCK_ENDED,
        OPEN_WORK,
        REQUESTS,
        UNDOS,
    )
    for name, line in table.items()
]


@pytest.mark.parametrize("line", ROWS)
async def test_reset_point(line):
    run = Run(line)
    records = Records({"run-1": run.events}, run.steps)
    plan = await records.plan()
    assert (plan.event_id, plan.obstacle, plan.run_id, plan.base_run_id) == (
        run.marks["*"],
        None,
        "run-1",
        "",
    )
    if "^" in run.marks:
        assert (await records.plan(keeps_input=True)).event_id == run.marks["^"]


@pytest.mark.parametrize("missing_events", [1, 2], ids=["started", "only scheduled"])
async def test_task_that_never_ended_is_a_reset_point(missing_events):
    run = Run("... terminate")
    del run.events[-1 - missing_events : -1]
    run.events[-1].event_id -= missing_events
    assert (await Records({"run-1": run.events}, run.steps).plan()).event_id == run.events[-1].event_id
