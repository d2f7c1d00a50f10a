"""Judges a life by the provider's books and the alerts, against a plain saga and against 0.9.0."""

from collections.abc import Iterator
from itertools import pairwise, takewhile

from tests.rescind.worker.search.declarations import get_depth
from tests.rescind.worker.search.life import Ending, Life
from tests.support.exemptions import Exemption

_NOTICE_SUBJECTS = {
    "overruled-error": "half committed",
    "unanswered-calls": "half committed",
    "declined-effect": "effect remains",
    "unguarded-repeat": "refunded twice",
    "overruled-lookup": "refunded twice",
    "missing-effect": "refunded twice",
    "skipped-baseline": "earlier effect removed",
}
"""What each notice asks an operator to check. It excuses nothing else."""

_REQUEST_NOTICES = {
    "resent-request": ("charged twice", "effect remains"),
    "resent-undo": ("refunded twice",),
    "undeclared-call": ("charged twice", "effect remains", "refunded twice"),
}
"""The same for the notices about requests, each of which names a write that may have left an effect of its own."""

_ADOPTION_ALERTS = {"overruled-error", "unanswered-calls"}
_LOST_RESPONSES = ("timeout", "disconnected", "killed", "502", "504")
_FINAL_ANSWERS = ("400", "410", "declined", "final")
_REFUSALS = ("400", "401", "403", "429", "declined")
_NOT_UNDONE = ("effect remains", "refund missing")


def is_silently_wrong(ending: Ending) -> bool:
    """Return whether the books are wrong, and no alert had a person look for that mistake."""
    was_told = ending.was_resolved or ending.books in map(_NOTICE_SUBJECTS.get, ending.alerts)
    was_told |= any(ending.books in _REQUEST_NOTICES.get(alert, ()) for alert in ending.alerts)
    return ending.books not in ("right", "unfinished") and not was_told


def list_violations(life: Life) -> list[str]:
    """Return the rules that a life breaks, apart from those for which it has an exemption."""
    return [*_check_books(life), *_check_alerts(life), *_compare_with_twin(life)]


def _check_books(life: Life) -> Iterator[str]:
    books = life.ending.books
    # A plain saga stops at a decline. A declaration that lists none leaves that to the retry policy.
    is_decline_unlisted = "bare" in life.declaration.traits and "call:400" in life.events
    if books == "unfinished" and life.plain_books == "right" and not is_decline_unlisted:
        yield "the call never ends, where a plain saga is right"
    if books == "later change erased":
        yield "a later change is erased"
    if not is_silently_wrong(life.ending):
        return
    # No limit excuses a life that has got worse.
    was_sound = life.twin and life.twin.books != "unfinished" and not is_silently_wrong(life.twin)
    if was_sound and life.is_recorded:
        yield f"silently wrong where 0.9.0 was not: {books}"
    elif not _is_excused(life):
        yield f"silently wrong: {books}"


def _check_alerts(life: Life) -> Iterator[str]:
    ending = life.ending
    if {*ending.alerts} - {"missing-effect"} and not ending.disturbances:
        yield "an undisturbed life alerts"
    if "missing-effect" in ending.alerts and ("find:nothing", "undo:ok") not in pairwise(life.events):
        yield "an alert about a missing effect is needless"
    has_alert = not _ADOPTION_ALERTS.isdisjoint(ending.alerts)
    calls = _list_open_calls(life)
    # Without idempotency, the lookup has shown that only the last call can have acted.
    if _is_doubtful(life, calls if life.declaration.is_idempotent else calls[-1:]) and not has_alert:
        yield "a step is adopted after an error without an alert"
    if has_alert and not (_is_doubtful(life, calls) or _is_refused_after_a_write(life)):
        yield "an alert about an adopted step is needless"
    is_manual_refund = "work:manual" in life.events and life.declaration.undo == "keyless"
    if is_manual_refund and ending.books == "refunded twice" and len(life.list_events("undo")) > 1:
        yield "a keyless refund of manual work is repeated"


def _compare_with_twin(life: Life) -> Iterator[str]:
    ending, twin = life.ending, life.twin
    if twin is None:
        if life.declaration.is_recorded and ending.disturbances <= get_depth(life.declaration, life.shape):
            yield "the life is not recorded for 0.9.0"
    elif twin.books == "right":
        if ending.books != "right":
            yield f"the books were right on 0.9.0: {ending.books}"
        elif _has_guessed_undo(life) or _has_unchecked_record(life) or _has_old_key(life):  # 0.9.0 was lucky
            return
        elif not (
            _is_refused_after_a_write(life)
            or ending.result in (twin.result, twin.result.replace("incomplete", "undone"))
        ):
            yield f"the workflow's result was {twin.result} on 0.9.0: {ending.result}"
        elif (
            life.is_recorded
            and not twin.alerts
            and (alerts := {*ending.alerts} - {*_ADOPTION_ALERTS, *_REQUEST_NOTICES, "missing-effect"})
        ):
            yield f"the life was quiet on 0.9.0: {min(alerts)}"


def _has_guessed_undo(life: Life) -> bool:
    """Return whether a compensation had an unknown outcome, and no declaration or lookup allowed a repeat."""
    declaration = life.declaration
    is_undeclared = declaration.undo == "keyless" or "bare" in declaration.traits
    without_effect = () if "bare" in declaration.traits else _REFUSALS
    failed = [
        f"undo:{answer}" for answer in life.list_events("undo") if answer not in ("ok", *without_effect)
    ]
    if not (is_undeclared and failed):
        return False
    later = takewhile(
        lambda event: event.startswith("find:"), life.events[life.events.index(failed[0]) + 1 :]
    )
    return "work:manual" in life.events or "find:ok" not in [*later][-1:]


def _has_unchecked_record(life: Life) -> bool:
    """Return whether a get-or-create was called although its lookup had not said whether the record existed."""
    earlier = takewhile(lambda event: not event.startswith("call:"), life.events)
    return life.declaration.provider == "named" and {*earlier} == {"find:500"}


def _has_old_key(life: Life) -> bool:
    """Return whether a failed call or compensation left the decision to "not found" by a key that is over a day old."""
    has_failed = "step:failed" in life.events or {*life.list_events("undo")} - {"ok"}
    return "days" in life.declaration.traits and bool(has_failed) and "find:nothing" in life.events


def _is_adopted_unchecked(life: Life) -> bool:
    """Return whether the step succeeded only through a lookup that does not say if its work is complete."""
    has_result = "call:ok" in life.events or "work:manual" in life.events
    is_checked = "tool" in life.declaration.traits or "explicit" in life.declaration.traits
    return "step:ok" in life.events and not (has_result or is_checked)


def _list_open_calls(life: Life) -> list[str]:
    """Return the answers to the calls that may have acted, as far as the declaration tells, apart from any 409."""
    without_effect = () if "bare" in life.declaration.traits else _REFUSALS
    return [answer for answer in life.list_events("call") if answer not in ("409", *without_effect)]


def _is_refused_after_a_write(life: Life) -> bool:
    """Return whether a call got a 429 after its first write, which 0.9.0 took to mean that it had no effect."""
    faults = {entry.partition(":")[2] for entry in life.script if entry.startswith("complete#")}
    return life.shape.errors == "http" and bool(faults & {"429", "429s"})


def _is_doubtful(life: Life, calls: list[str]) -> bool:
    """Return whether the step was adopted unchecked, and these calls were not just one lost response."""
    has_error = any(answer not in _LOST_RESPONSES for answer in calls)
    return _is_adopted_unchecked(life) and (has_error or len(calls) != 1)


def _is_excused(life: Life) -> bool:
    limits = (
        (_is_declined_unseen, Exemption.DECLINED_UNDO),
        (_is_forgotten_while_stuck, Exemption.FORGOTTEN_EFFECT),
        (_is_half_undone_by_tool, Exemption.HALF_UNDONE),
        (_is_half_adopted, Exemption.HALF_ADOPTED),
        (_is_refunded_by_support, Exemption.UNRECORDED_REFUND),
    )
    return any(applies(life) and exemption.excuse(life.name) for applies, exemption in limits)


def _is_declined_unseen(life: Life) -> bool:
    """The first compensation got a final answer, and the provider had forgotten the call's key within a day."""
    undos = life.list_events("undo")
    if life.ending.books not in _NOT_UNDONE or not undos or undos[0] not in _FINAL_ANSWERS:
        return False
    earlier = life.events[: life.events.index(f"undo:{undos[0]}")]
    is_forgotten_early = "keys:forgotten" in earlier and "days" not in life.declaration.traits
    return is_forgotten_early and life.events[-1] == "find:nothing"


def _is_forgotten_while_stuck(life: Life) -> bool:
    """The provider forgot the key within a day, while the step was in doubt or its stuck effect was still seen."""
    if life.ending.books != "effect remains" or "days" in life.declaration.traits:
        return False
    undos = [index for index, event in enumerate(life.events) if event.startswith("undo:")]
    later = set(life.events[undos[-1] :] if undos else life.events)
    was_open = bool(later & {"find:ok", "find:partial"}) if undos else "alert:in_doubt" in later
    return was_open and {"keys:forgotten", "find:nothing"} <= later


def _is_half_undone_by_tool(life: Life) -> bool:
    """A `Tool` cancelled without refunding, and its next attempt raised `Refused`, which speaks for all of its work."""
    is_refused_again = "tool" in life.declaration.traits and life.list_events("undo")[1:][-1:] == ["declined"]
    return is_refused_again and life.ending.books == "refund missing"


def _is_half_adopted(life: Life) -> bool:
    """The call's failure may have been a lost response, and the lookup sees only the first of its writes."""
    is_half = life.ending.books == "half committed" and life.shape.writes == "first"
    return is_half and _is_adopted_unchecked(life) and not _is_doubtful(life, _list_open_calls(life)[-1:])


def _is_refunded_by_support(life: Life) -> bool:
    """Support refunded the payment without telling Rescind, and no lookup is declared authoritative."""
    is_repeated = life.ending.books == "refunded twice" and "refund:support" in life.events
    return is_repeated and "authoritative" not in life.declaration.traits
