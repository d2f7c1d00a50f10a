"""Judges a life by the provider's books and the alerts, against a plain saga and against 0.9.0."""

from collections.abc import Iterator
from itertools import dropwhile

from tests.rescind.worker.search.declarations import get_depth
from tests.rescind.worker.search.life import Ending, Life
from tests.support.exemptions import Exemption

_NOTICE_SUBJECTS = {
    "overruled-error": "half committed",
    "unguarded-repeat": "refunded twice",
    "overruled-lookup": "refunded twice",
    "skipped-baseline": "earlier effect removed",
}
"""What each notice asks an operator to check. It excuses nothing else."""

_POSSIBLY_LOST = ("timeout", "disconnected", "killed", "500", "502", "503", "504")
_FINAL_ANSWERS = ("400", "410", "declined", "final")
_NOT_UNDONE = ("effect remains", "refund missing")


def is_silently_wrong(ending: Ending) -> bool:
    """Return whether the books are wrong, and no alert had a person look for that mistake."""
    was_told = ending.was_resolved or ending.books in map(_NOTICE_SUBJECTS.get, ending.alerts)
    return ending.books not in ("right", "unfinished") and not was_told


def list_violations(life: Life) -> list[str]:
    """Return the rules that a life breaks, apart from those for which it has an exemption."""
    return [*_check_books(life), *_check_alerts(life), *_compare_with_twin(life)]


def _check_books(life: Life) -> Iterator[str]:
    books = life.ending.books
    if books == "unfinished" and life.plain_books == "right":
        yield "the call never ends, where a plain saga is right"
    if not is_silently_wrong(life.ending):
        return
    if life.plain_books == "right":
        if not _is_excused(life):
            yield f"silently wrong where a plain saga is right: {books}"
        return
    was_sound = life.twin and life.twin.books != "unfinished" and not is_silently_wrong(life.twin)
    if was_sound and not _is_excused(life):
        yield f"silently wrong where 0.9.0 was not: {books}"


def _check_alerts(life: Life) -> Iterator[str]:
    ending = life.ending
    if ending.alerts and not ending.disturbances:
        yield "an undisturbed life alerts"
    has_alert = "overruled-error" in ending.alerts
    if _has_overruled_error(life) and not has_alert:
        yield "a step is adopted after an error without an alert"
    is_new = life.twin and "overruled-error" not in life.twin.alerts
    if has_alert and is_new and _must_adopt_quietly(life):
        yield "an alert about an overruled error is needless"
    is_manual_refund = "work:manual" in life.events and life.declaration.undo == "keyless"
    is_doubled = ending.books == "refunded twice" and len(life.list_events("undo")) > 1
    if is_manual_refund and is_doubled and is_silently_wrong(ending):
        yield "a keyless refund of manual work is repeated without an alert"


def _compare_with_twin(life: Life) -> Iterator[str]:
    ending, twin = life.ending, life.twin
    if twin is None:
        if ending.disturbances <= get_depth(life.declaration, life.shape):
            yield "the life is not recorded for 0.9.0"
    elif twin.books == "right":
        if ending.books != "right":
            yield f"the books were right on 0.9.0: {ending.books}"
        elif ending.result not in (twin.result, twin.result.replace("incomplete", "undone")):
            yield f"the workflow's result was {twin.result} on 0.9.0: {ending.result}"
        elif life.is_recorded and ending.alerts and not twin.alerts:
            yield f"the life was quiet on 0.9.0: {ending.alerts[0]}"


def _is_adopted_unchecked(life: Life) -> bool:
    """Return whether the step succeeded only through a lookup that does not say if its work is complete."""
    has_result = "call:ok" in life.events or "work:manual" in life.events
    is_checked = "tool" in life.declaration.traits or "explicit" in life.declaration.traits
    return "step:ok" in life.events and not (has_result or is_checked)


def _has_overruled_error(life: Life) -> bool:
    """Return whether that happened after a first error that is no lost response, or after only 500s and 503s."""
    if not _is_adopted_unchecked(life):
        return False
    calls = life.list_events("call")
    # An attempt that got a 429 counts as having no effect, so the one after it is still the first.
    calls = list(dropwhile(lambda answer: answer == "429", calls)) or calls
    return calls[0] not in _POSSIBLY_LOST or (len(calls) > 1 and set(calls) <= {"500", "503"})


def _must_adopt_quietly(life: Life) -> bool:
    """Return whether that alert is ruled out. A mixture of errors and lost responses may have it or not."""
    calls = life.list_events("call")
    has_errors = "error" in calls or sum(answer in ("500", "503") for answer in calls) > 1
    return not (_is_adopted_unchecked(life) and (has_errors or _has_overruled_error(life)))


def _is_excused(life: Life) -> bool:
    limits = (
        (_is_declined_unseen, Exemption.DECLINED_UNDO),
        (_is_forgotten_while_stuck, Exemption.FORGOTTEN_EFFECT),
        (_is_half_adopted, Exemption.HALF_ADOPTED),
        (_is_hidden_by_classifier, Exemption.HIDDEN_WRITE),
    )
    return any(applies(life) and exemption.excuse(life.name) for applies, exemption in limits)


def _is_declined_unseen(life: Life) -> bool:
    """The first compensation got a final answer, and the lookup could not see the effect."""
    undos = life.list_events("undo")
    if life.ending.books not in _NOT_UNDONE or not undos or undos[0] not in _FINAL_ANSWERS:
        return False
    earlier = life.events[: life.events.index(f"undo:{undos[0]}")]
    is_unseen = "keys:forgotten" in earlier or "work:manual" in earlier
    return is_unseen and life.events[-1] == "find:nothing"


def _is_forgotten_while_stuck(life: Life) -> bool:
    """The lookup still saw the effect after the last compensation, and the provider then forgot its key."""
    undos = [index for index, event in enumerate(life.events) if event.startswith("undo:")]
    later = set(life.events[undos[-1] :]) if undos else set()
    was_seen = bool(later & {"find:ok", "find:partial"})
    return life.ending.books == "effect remains" and was_seen and {"keys:forgotten", "find:nothing"} <= later


def _is_half_adopted(life: Life) -> bool:
    """The call's failure may have been a lost response, and the lookup sees only the first of its writes."""
    is_half = life.ending.books == "half committed" and life.shape.writes == "first"
    return is_half and _is_adopted_unchecked(life) and not _has_overruled_error(life)


def _has_hidden_write(life: Life) -> bool:
    """The classifier took an error of the call's second request to mean that the whole attempt had no effect."""
    faults = {entry.partition(":")[2] for entry in life.script if entry.startswith("complete#")}
    return life.shape.errors == "http" and bool(faults & {"429", "429s", "decline"})


def _is_hidden_by_classifier(life: Life) -> bool:
    """The step failed, and every attempt was classified as having no effect, although one had written."""
    is_absent = set(life.list_events("call")) <= {"400", "429"}
    return life.ending.books == "effect remains" and is_absent and _has_hidden_write(life)
