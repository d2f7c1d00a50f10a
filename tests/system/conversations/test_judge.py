"""Each of the judge's checks passes and fails on made-up evidence."""

from collections.abc import Sequence

import pytest

from rescind import SagaReport
from tests.system.conversations import judge
from tests.system.conversations.evidence import Evidence, Response, Turn, Write
from tests.system.conversations.scripts import Call, Conversation, Ending, Script, draw_conversation

SAGA = SagaReport(saga="customer/run", outcome="running")
CHARGE, REFUND, MESSAGE = Call("charge", "fee"), Call("refund", "fee"), Call("message", "booked")
SOLD_OUT, LOST_WIRE = Call("book", "room", "declined"), Call("wire", "rent", "lost response")
EMAIL = Call("email", "receipt")


class Story:
    """Builds the evidence of one saga. Each tool has one step, whose entry is named after its item."""

    def __init__(self) -> None:
        self._turn = Turn()

    def ask(self, *calls: Call, told: Sequence[str] = (), goal: str = "agent") -> Story:
        parent = None if goal == "agent" else self._turn.responses[0]
        self._turn.responses.append(Response(goal, [*calls], parent=parent, outputs=[*told]))
        return self

    def write(self, call: Call) -> Story:
        reference = judge.get_reference(SAGA, f"{call.function}#1")
        entry, reverses = ("credit", call.item) if call == REFUND else (call.item, None)
        entry = None if call.fault == "declined" else entry
        self._turn.writes.append(
            Write(call.function, call.item, reference, entry, reverses, call.fault, self._turn.responses[-1])
        )
        return self

    def run(self, *calls: Call, goal: str = "agent") -> Story:
        self.ask(*calls, goal=goal)
        for call in calls:
            self.write(call)
        return self

    def compensate(self) -> Story:
        self._turn.writes.append(Write("refund", "fee", "undo", "reversal", "fee", is_compensation=True))
        return self

    def finish(self, ending: Ending, goal: str = "colleague") -> Story:
        self._turn.responses.append(Response(goal, [], ending))
        return self

    def end(self, outcome: str = "completed", alert: str = "", **states: str) -> Evidence:
        script = Script([each.calls for each in self._turn.responses])
        self.finish("success", "agent")
        steps = [
            {"step": f"{tool}#1", "tool": tool, "summary": "", "state": state}
            for tool, state in states.items()
        ]
        self._turn.report = SagaReport(saga=SAGA.saga, outcome=outcome, steps=steps)
        alerts = [f"{SAGA.saga}: {alert}"] if alert else []
        return Evidence(Conversation("customer", "agent-calls", [script]), [self._turn], alerts)


def charged() -> Story:
    return Story().run(CHARGE)


def queued() -> Story:
    return Story().ask(EMAIL, told=["Queued"])


def delegated() -> Story:
    return Story().ask(Call("ask"))


def retracted(story: Story) -> Story:
    return story.ask(Call("savepoint")).ask(EMAIL, told=["Queued"]).ask(Call("undo_to"), told=["Undone"])


RIGHT_AND_WRONG = {
    judge.books_match_the_reports: [
        (charged().end(charge="applied"), charged().end()),
        (charged().end(charge="applied"), charged().end("running", charge="applied")),
        (charged().end(charge="applied"), charged().end("undone", charge="applied")),
        (charged().end(charge="applied"), charged().write(CHARGE).end(charge="applied")),
        (charged().end(charge="applied"), charged().compensate().end(charge="applied")),
        (Story().end(charge="absent"), charged().end(charge="absent")),
        (charged().compensate().end("undone", charge="undone"), charged().end("undone", charge="undone")),
        (
            charged().end("incomplete", "charge#1", charge="stuck"),
            charged().end("incomplete", charge="stuck"),
        ),
    ],
    judge.nothing_is_refunded_twice_silently: [
        (charged().run(REFUND).end(), charged().compensate().run(REFUND).end()),
        (
            charged().run(REFUND).compensate().end(alert="charge#1", charge="undone"),
            charged().run(REFUND).compensate().end(alert="refund#1", charge="undone"),
        ),
    ],
    judge.no_step_of_a_failed_agent_is_committed: [
        (
            delegated().run(CHARGE, goal="colleague").finish("success").end(),
            delegated().run(CHARGE, goal="colleague").finish("failure").end(),
        ),
        (
            delegated().run(CHARGE, goal="colleague").finish("error").compensate().end(),
            delegated().run(CHARGE, goal="colleague").finish("error").end(),
        ),
    ],
    judge.no_irreversible_call_follows_a_failed_call: [
        (Story().run(SOLD_OUT).run(MESSAGE).end(), Story().run(SOLD_OUT, MESSAGE).end()),
        (Story().run(MESSAGE, LOST_WIRE).end(), Story().run(LOST_WIRE, MESSAGE).end()),
        (
            Story().ask(EMAIL, SOLD_OUT, told=["Not run", "Failed"]).write(SOLD_OUT).end(),
            Story().ask(EMAIL, SOLD_OUT, told=["Queued", "Failed"]).write(SOLD_OUT).end(),
        ),
    ],
    judge.no_write_follows_a_step_in_doubt: [
        (Story().run(LOST_WIRE, CHARGE).end(), Story().run(LOST_WIRE).run(CHARGE).end()),
        (
            charged().run(LOST_WIRE).compensate().end(),
            delegated().run(LOST_WIRE, goal="colleague").run(CHARGE).end(),
        ),
    ],
    judge.deferred_emails_are_sent_once_at_the_commit: [
        (queued().write(EMAIL).end(), queued().end()),
        (queued().write(EMAIL).end(), queued().write(EMAIL).write(EMAIL).end()),
        (queued().end("undone"), queued().write(EMAIL).end("incomplete")),
        (retracted(queued()).write(EMAIL).end(), retracted(Story()).write(EMAIL).end()),
        (
            delegated().ask(EMAIL, told=["Queued"], goal="colleague").finish("success").write(EMAIL).end(),
            delegated().ask(EMAIL, told=["Queued"], goal="colleague").finish("failure").write(EMAIL).end(),
        ),
    ],
    judge.clean_sagas_alert_nobody: [
        (Story().run(MESSAGE).end("incomplete", "message#1"), Story().run(MESSAGE).end(alert="message#1")),
        (charged().compensate().end("undone"), charged().compensate().end("undone", "a call had no undo")),
    ],
    judge.sound_work_is_done: [
        (charged().end(), charged().compensate().end("undone")),
        (Story().ask(SOLD_OUT, MESSAGE).write(SOLD_OUT).end(), Story().run(SOLD_OUT).ask(MESSAGE).end()),
    ],
}


@pytest.mark.parametrize(
    ("check", "right", "wrong"), [(check, *pair) for check in judge.CHECKS for pair in RIGHT_AND_WRONG[check]]
)
def test_check_tells_right_from_wrong(check: judge.Check, right: Evidence, wrong: Evidence) -> None:
    assert not [*check(right)]
    assert [*check(wrong)]


def test_ledger_that_contradicts_the_books_fails_although_the_caller_was_told_the_truth() -> None:
    evidence = charged().end(charge="applied")
    evidence.turns[0].final_report = charged().end("undone", charge="undone").turns[0].report
    assert [*judge.books_match_the_reports(evidence)]


def test_seed_fixes_the_conversation() -> None:
    assert draw_conversation(7).turns == draw_conversation(7).turns != draw_conversation(12).turns
