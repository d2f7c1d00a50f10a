"""The judge accepts each documented limit, and rejects the nearest life that is not one."""

import pytest

from tests.rescind.worker.search.declarations import Declaration, Shape, list_declarations
from tests.rescind.worker.search.judge import list_violations
from tests.rescind.worker.search.life import Ending, Life
from tests.rescind.worker.search.recording import Recording, get_recording_path
from tests.rescind.worker.search.report import Report

_RIGHT = Ending(disturbances=1, books="right", result="undone", alerts=[], was_resolved=False)
_PAYMENT = "keys/key/keyed first/one/http"


def _build_life(events: str = "", name: str = _PAYMENT, *, twin: Ending | None = None, **changes) -> Life:
    """A plain saga is right, and by default 0.9.0 ends the same way."""
    declared, shape, *script = name.split()
    declaration, ending = Declaration.parse(declared), _RIGHT._replace(**changes)
    return Life(
        declaration, Shape(*shape.split("/")), script, events.split(), ending, "right", twin or ending, True
    )


@pytest.mark.parametrize(
    ("events", "is_accepted"),
    [
        ("keys:forgotten undo:400 find:nothing", True),
        ("work:manual undo:declined find:nothing", False),
        ("keys:forgotten undo:403 find:nothing", False),
        ("keys:forgotten undo:timeout undo:400 find:nothing", False),
        ("keys:forgotten undo:400 find:500", False),
        ("undo:400 find:nothing", False),
        ("undo:429 find:ok keys:forgotten find:nothing", True),
        ("alert:in_doubt keys:forgotten find:nothing", True),
        ("keys:forgotten find:nothing", False),
        ("find:ok undo:429 find:500 keys:forgotten find:nothing", False),
    ],
)
def test_effect_may_remain_quietly_only_within_a_limit(events: str, is_accepted: bool) -> None:
    life = _build_life(f"call:ok step:ok {events}", books="effect remains")
    assert (list_violations(life) == []) is is_accepted
    assert list_violations(life._replace(declaration=Declaration.parse("keys/key/keyed/days")))


@pytest.mark.parametrize(
    ("calls", "must_alert"),
    [
        ("500", True),
        ("timeout 409 409", False),
        ("504", False),
        ("504 504", True),
        ("429 timeout", False),
        ("500 503", True),
        ("error", True),
        ("error timeout", True),
    ],
)
def test_adopted_step_is_quiet_only_after_one_lost_response(calls: str, must_alert: bool) -> None:
    events = " ".join(f"call:{answer}" for answer in calls.split()) + " step:ok"
    quiet = _build_life(events, books="half committed")
    alerted = _build_life(events, books="half committed", alerts=["overruled-error"], twin=quiet.ending)
    assert bool(list_violations(quiet)) is must_alert
    assert bool(list_violations(alerted)) is not must_alert


def test_classifier_excuses_no_write_that_preceded_a_refusal() -> None:
    name = f"{_PAYMENT} complete#1:429"
    assert list_violations(_build_life("call:429 call:400 step:failed", name, books="effect remains"))
    assert list_violations(_build_life("call:429 call:ok step:ok", name, books="effect remains"))


def test_first_call_that_is_declined_must_alert_if_its_lookup_finds_the_write() -> None:
    life = _build_life(
        "call:400 find:ok step:failed", f"{_PAYMENT} complete#1:decline", books="effect remains"
    )
    assert list_violations(life)


def test_wrong_books_need_a_limit_even_where_a_plain_saga_is_wrong_too() -> None:
    life = _build_life("undo:timeout undo:ok", books="refunded twice")._replace(plain_books="refunded twice")
    assert list_violations(life)
    assert not list_violations(life._replace(events=["refund:support", "undo:ok"]))


@pytest.mark.parametrize(
    ("declared", "events", "is_accepted"),
    [
        ("nokeys/none/keyless", "undo:timeout", True),
        ("nokeys/none/keyless", "undo:429", False),
        ("nokeys/key/keyless", "undo:timeout find:ok", False),
        ("keys/none/keyed", "undo:timeout", False),
    ],
)
def test_undo_may_newly_need_an_operator_only_if_its_repeat_was_a_guess(
    declared: str, events: str, is_accepted: bool
) -> None:
    life = _build_life(events, f"{declared} one/one/http", result="incomplete", alerts=["final"], twin=_RIGHT)
    assert (list_violations(life) == []) is is_accepted


def test_only_a_tool_may_close_half_an_undo_by_refusing_its_repeat() -> None:
    events, tool = "undo:error undo:declined find:nothing", "nokeys/key/remainder/tool one/two/own"
    assert not list_violations(_build_life(events, tool, books="refund missing"))
    assert list_violations(_build_life(events, books="refund missing"))


def test_alert_excuses_only_the_mistake_that_it_names() -> None:
    assert not list_violations(_build_life(books="refunded twice", alerts=["unguarded-repeat"]))
    assert list_violations(_build_life(books="refund missing", alerts=["unguarded-repeat", "failed"]))


def test_rollback_may_need_an_operator_less_often_but_not_more_often() -> None:
    assert list_violations(_build_life(result="incomplete", twin=_RIGHT))
    assert not list_violations(_build_life(twin=_RIGHT._replace(result="incomplete")))


def test_life_that_was_right_and_quiet_must_not_alert() -> None:
    assert list_violations(_build_life(alerts=["unrepeated-undo"], twin=_RIGHT))
    assert not list_violations(_build_life(alerts=["unrepeated-undo"]))


def test_alert_does_not_excuse_books_that_were_right() -> None:
    assert list_violations(_build_life(books="refunded twice", alerts=["unguarded-repeat"], twin=_RIGHT))


def test_undisturbed_life_must_not_alert() -> None:
    assert list_violations(_build_life(disturbances=0, alerts=["unrepeated-undo"]))


def test_life_without_a_twin_is_rejected() -> None:
    assert list_violations(_build_life()._replace(twin=None))


def test_share_of_new_alerts_counts_each_right_and_quiet_life_once() -> None:
    alerted = _build_life(alerts=["unrepeated-undo", "unrepeated"], twin=_RIGHT)
    lives = [alerted, alerted._replace(is_recorded=False), _build_life(), _build_life(alerts=["failed"])]
    assert "1 unrepeated-undo (50.00%)" in str(Report(lives))


def test_twin_ignores_the_entries_that_the_release_never_reached() -> None:
    recording = Recording.read(Declaration.parse("keys/none/keyed"))
    twin = recording.find_twin(Shape("one", "one", "http"), ["create#9:429", "ending#1:commit"])
    assert twin == _RIGHT._replace(disturbances=0, result="committed")


def test_exactly_the_searched_declarations_are_recorded() -> None:
    paths = sorted(get_recording_path(each) for each in list_declarations("*") if each.is_recorded)
    assert paths == sorted(paths[0].parent.iterdir())
