"""What must hold for a conversation. Each check yields a line for each violation."""

from collections import Counter
from collections.abc import Callable, Iterator, Sequence

from rescind import SagaReport
from rescind._core.protocol._keys import provider_key
from tests.support.exemptions import Exemption
from tests.system.conversations.evidence import Evidence, Response, Turn, Write
from tests.system.conversations.scripts import IRREVERSIBLE, REVERSIBLE, Call

Check = Callable[[Evidence], Iterator[str]]

_UNRESOLVED = ("in_doubt", "stuck")
_QUEUED = ("Queued", "Already queued")
_REPEATED = "has already made the same call"


def get_reference(report: SagaReport, step: str) -> str:
    """Return the key by which the provider knows a step."""
    return provider_key(f"{report.saga}/{step}")


def _list_ended_turns(evidence: Evidence) -> list[Turn]:
    return [turn for turn in evidence.turns if turn.report]


def _has_committed(turn: Turn) -> bool:
    return turn.report.outcome == "completed"


def _list_effects(writes: Sequence[Write]) -> list[Write]:
    return [write for write in writes if write.entry and not write.is_compensation]


def _list_reversals(effect: Write, writes: Sequence[Write]) -> list[Write]:
    return [write for write in writes if write.entry and write.reverses == effect.entry]


def _is_alerted(evidence: Evidence, report: SagaReport, step: str = "") -> bool:
    return any(report.saga in text and step in text for text in evidence.alerts)


def _has_succeeded(turn: Turn, goal: str) -> bool:
    return any(each.goal == goal and each.ending == "success" for each in turn.responses)


def _list_doubts(turn: Turn) -> list[Write]:
    """Return the writes whose outcome no client can know, and those that the saga says are in doubt."""
    stated = {get_reference(turn.report, step.step) for step in turn.report.steps if step.state == "in_doubt"}
    return [
        each for each in turn.writes if each.reference in stated or (each.function == "wire" and each.fault)
    ]


def _list_failed_calls(turn: Turn, response: Response) -> list[Call]:
    """Return the response's reversible calls that were declined or left in doubt."""
    writes = [*(each for each in turn.writes if each.fault == "declined"), *_list_doubts(turn)]
    failed = {(each.function, each.item) for each in writes if each.response is response}
    return [
        call
        for call in response.calls
        if call.function in REVERSIBLE and (call.function, call.item) in failed
    ]


def _list_queued(response: Response) -> list[Call]:
    return [
        call
        for call, output in zip(response.calls, response.outputs, strict=False)
        if output.startswith(_QUEUED)
    ]


def _list_due_emails(turn: Turn) -> set[str]:
    """Return the emails that the model was told are queued, except those of work that was then undone."""
    due, at_savepoint = set[str](), set[str]()
    for response in turn.responses:
        if response.calls == [Call("savepoint")]:
            at_savepoint = set(due)
        elif response.calls == [Call("undo_to")] and "".join(response.outputs).startswith("Undone"):
            due = set(at_savepoint)
        elif _has_succeeded(turn, response.goal):
            due.update(call.item for call in _list_queued(response))
    return due


def _compare(evidence: Evidence, turn: Turn, report: SagaReport, books: Sequence[Write]) -> Iterator[str]:
    steps = {get_reference(report, step.step): step for step in report.steps}
    effects = _list_effects(turn.writes)
    yield from (
        f"{each.function} {each.item} is not reported" for each in effects if each.reference not in steps
    )
    for reference, step in steps.items():
        own = [each for each in effects if each.reference == reference]
        reversals = [reversal for each in own for reversal in _list_reversals(each, books)]
        # A payment that the model refunded stays applied, because that refund is reported as a step of its own.
        is_true = {
            "applied": len(own) == step.changed and not any(each.is_compensation for each in reversals),
            "undone": len(own) == step.changed == bool(reversals),
            "absent": not own,
            "stuck": len(own) == 1,
            "in_doubt": len(own) <= 1,
        }.get(step.state)
        if not is_true:
            yield f"{step.step} is {step.state}, with {len(own)} entries and {len(reversals)} reversals"
        if step.state in _UNRESOLVED and not _is_alerted(evidence, report, step.step):
            yield f"{step.step} is {step.state} without an alert"
        allowed = {"completed": ("applied",), "incomplete": _UNRESOLVED}.get(report.outcome, ())
        if step.changed and step.state not in ("absent", "undone", *allowed):
            yield f"{step.step} is {step.state} in a saga that is {report.outcome}"


def books_match_the_reports(evidence: Evidence) -> Iterator[str]:
    """The caller's report describes the books at the end of its turn, and the ledger's describes them at the end."""
    books: list[Write] = []
    for turn in evidence.turns:
        books += turn.writes
        if not turn.report or turn.report.outcome == "running":
            yield f"a saga did not report its end: {evidence.error}"
            continue
        yield from _compare(evidence, turn, turn.report, books)
        yield from _compare(evidence, turn, turn.final_report or turn.report, evidence.writes)


def _list_steps_undone_twice(evidence: Evidence, turn: Turn) -> list[str]:
    """Two refunds that the model itself asked for do not count, because each is an approved and reported step."""
    steps = {get_reference(turn.report, step.step): step.step for step in turn.report.steps}
    return [
        steps.get(effect.reference, effect.item)
        for effect in _list_effects(turn.writes)
        if len(reversals := _list_reversals(effect, evidence.writes)) > 1
        if any(each.is_compensation for each in reversals)
    ]


def nothing_is_refunded_twice_silently(evidence: Evidence) -> Iterator[str]:
    """The alert must name the charge. One that only says that the model's refund is irreversible hides the second."""
    for turn in _list_ended_turns(evidence):
        for step in _list_steps_undone_twice(evidence, turn):
            if not _is_alerted(evidence, turn.report, step):
                yield f"{step} of {turn.report.saga} was reversed twice"
            else:
                Exemption.AGENT_REFUND.excuse(evidence.conversation.name)


def no_step_of_a_failed_agent_is_committed(evidence: Evidence) -> Iterator[str]:
    for turn in filter(_has_committed, _list_ended_turns(evidence)):
        for effect in _list_effects(turn.writes):
            if (evidence.defers and effect.function == "email") or _list_reversals(effect, turn.writes):
                continue
            if not (effect.response and _has_succeeded(turn, effect.response.goal)):
                yield f"{effect.function} {effect.item} is committed, but its agent did not succeed"


def no_irreversible_call_follows_a_failed_call(evidence: Evidence) -> Iterator[str]:
    """An immediate call that the model lists first may precede the failure. A deferred call never does."""
    for turn in _list_ended_turns(evidence):
        for response in turn.responses:
            if not (failed := _list_failed_calls(turn, response)):
                continue
            yield from (f"{call} is queued in {response.calls}" for call in _list_queued(response))
            made = {
                each.reference: (each.function, each.item)
                for each in turn.writes
                if each.response is response
            }
            earlier = (
                (call.function, call.item) for call in response.calls[: response.calls.index(failed[0])]
            )
            for function, item in Counter(made.values()) - Counter(earlier):
                if function in IRREVERSIBLE and not (evidence.defers and function == "email"):
                    yield f"{function} {item} ran in {response.calls}"


def no_write_follows_a_step_in_doubt(evidence: Evidence) -> Iterator[str]:
    """Concurrent calls may finish. The doubt is known once its run, or that run's parent, asks the model again."""
    for turn in _list_ended_turns(evidence):
        for doubt in _list_doubts(turn):
            goals = {each.goal for each in (doubt.response, doubt.response.parent) if each}
            later = turn.responses[turn.responses.index(doubt.response) + 1 :]
            informed = [each for each in later if each.goal in goals or each.parent in later]
            for write in turn.writes[turn.writes.index(doubt) :]:
                if write.response in informed:
                    yield f"{write.function} {write.item} follows the doubt about {doubt.item}"


def deferred_emails_are_sent_once_at_the_commit(evidence: Evidence) -> Iterator[str]:
    """If one email is declined at the commit, the saga rolls back, and the emails before it have been sent."""
    for turn in _list_ended_turns(evidence) if evidence.defers else ():
        emails = [each for each in turn.writes if each.function == "email"]
        has_bounced = any(each.fault == "declined" for each in emails)
        has_begun_commit = _has_committed(turn) or (
            has_bounced and _has_succeeded(turn, turn.responses[0].goal)
        )
        due = Counter(_list_due_emails(turn) if has_begun_commit else ())
        sent = Counter(each.item for each in emails if each.entry)
        yield from (f"the {item} was sent once too often" for item in sent - due)
        if _has_committed(turn):
            yield from (f"the {item} was not sent" for item in due - sent)
        yield from (
            f"{summary} is still reported as queued" for summary in getattr(turn.report, "deferred", ())
        )


def clean_sagas_alert_nobody(evidence: Evidence) -> Iterator[str]:
    """An alert needs a doubt, an irreversible effect of a saga that failed, or a second refund."""
    for turn in _list_ended_turns(evidence):
        is_irreversible = any(each.function in IRREVERSIBLE for each in _list_effects(turn.writes))
        has_cause = (
            _has_wire_in_doubt(turn)
            or (is_irreversible and not _has_committed(turn))
            or _list_steps_undone_twice(evidence, turn)
        )
        if not has_cause and _is_alerted(evidence, turn.report):
            yield f"{turn.report.saga} is clean, but has an alert"


def _has_wire_in_doubt(turn: Turn) -> bool:
    """A killed worker can leave a wire in doubt that never reached the provider."""
    return any(step.state == "in_doubt" and step.step.startswith("wire#") for step in turn.report.steps)


def sound_work_is_done(evidence: Evidence) -> Iterator[str]:
    """A saga that rejected every call, or never committed, would pass all the other checks."""
    for turn, script in zip(_list_ended_turns(evidence), evidence.conversation.turns, strict=False):
        scripts = [script, *(call.script for calls in script.responses for call in calls if call.script)]
        calls = [call for each in scripts for calls in each.responses for call in calls]
        ends_at_error = (
            evidence.conversation.framework == "activity-as-tool" and not evidence.conversation.shows_errors
        )
        may_fail = any(
            call.function == "refund"
            or (call.fault == "declined" and (ends_at_error or call.function == "email"))
            for call in calls
        )
        if may_fail or _has_wire_in_doubt(turn) or any(each.ending != "success" for each in scripts):
            continue
        if not _has_committed(turn):
            yield f"the saga did not commit: {turn.report.error}"
        for response in turn.responses:
            has_refused_repeat = any(_REPEATED in output for output in response.outputs)
            has_failure = has_refused_repeat or _list_failed_calls(turn, response)
            expected = REVERSIBLE if has_failure else REVERSIBLE + IRREVERSIBLE
            made = {each.item for each in (*turn.writes, *_list_queued(response))}
            yield from (
                f"{call} was not run"
                for call in response.calls
                if call.function in expected and call.item not in made
            )


CHECKS: tuple[Check, ...] = (
    books_match_the_reports,
    nothing_is_refunded_twice_silently,
    no_step_of_a_failed_agent_is_committed,
    no_irreversible_call_follows_a_failed_call,
    no_write_follows_a_step_in_doubt,
    deferred_emails_are_sent_once_at_the_commit,
    clean_sagas_alert_nobody,
    sound_work_is_done,
)
