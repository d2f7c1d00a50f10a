"""The contract of a tool: each mistake is refused when the tool is declared, in words that say what to write."""

import asyncio
from collections.abc import Callable
from datetime import timedelta
from functools import partial
from typing import Any

import pytest
from pydantic import ValidationError

from rescind import Repeat, Retries, Risk, Tool, ToolRefused
from tests.rescind.contract import contract_tools as wall

SOUND: dict[str, Any] = {
    "name": "wall.paint",
    "description": "Paint a wall; the paint is taken off again.",
    "forward": wall.paint,
    "compensate": wall.unpaint,
    "lookup": wall.find_paint,
    "is_reversible": True,
}
IRREVERSIBLE = SOUND | {"compensate": None, "is_reversible": False, "risk": Risk.HIGH}
READ_ONLY = IRREVERSIBLE | {"lookup": None, "read_only": True}


def declare(*, sound: dict[str, Any] = SOUND, **mistakes: Any) -> Tool[Any, Any]:
    """Declare a sound tool with these parts changed."""
    return Tool(**(sound | mistakes))


def refusal(*, sound: dict[str, Any] = SOUND, **mistakes: Any) -> list[str]:
    """The problems for which a declaration is refused."""
    with pytest.raises(ToolRefused) as refused:
        declare(sound=sound, **mistakes)
    return refused.value.problems


def test_sound_tools_of_each_class() -> None:
    """A reversible, an irreversible and a read-only tool are accepted, and know their models."""
    for sound in (SOUND, IRREVERSIBLE, READ_ONLY):
        tool = declare(sound=sound)
        assert (tool.request_type, tool.result_type) == (wall.Paint, wall.Painted)
    assert declare(forward=wall.Painter(2).paint).request_type is wall.Paint


@pytest.mark.parametrize(
    "name", ["paint", "Wall.paint", "wall.", ".paint", "wall.paint-it", "wall..paint", "wall.1", ""]
)
def test_name_must_be_dotted_lower_case_identifier(name: str) -> None:
    """It is refused with an example of one that is."""
    assert refusal(name=name) == ["name must be a dotted lower-case identifier, such as 's3.create_bucket'"]


@pytest.mark.parametrize("description", ["", " \n"])
def test_empty_description_is_rejected(description: str) -> None:
    """It is refused, since a planner chooses by it."""
    assert refusal(description=description) == [
        "description is empty; describe the tool and its undo, because planners choose tools by it"
    ]


def test_reversible_without_a_compensation() -> None:
    """Nothing could undo it."""
    assert refusal(compensate=None) == [
        "a reversible tool needs a compensation; pass compensate=..., or is_reversible=False with risk=Risk.HIGH"
    ]


def test_not_reversible_with_a_compensation() -> None:
    """Whether it can be undone is declared, never derived."""
    assert refusal(is_reversible=False, risk=Risk.HIGH) == [
        "the tool has a compensation but is not declared reversible; set is_reversible=True or remove compensate"
    ]


@pytest.mark.parametrize("risk", [Risk.LOW, Risk.MEDIUM])
def test_irreversible_tool_below_high_risk_is_rejected(risk: Risk) -> None:
    """A person has to be asked, so the risk is at least HIGH."""
    assert refusal(sound=IRREVERSIBLE, risk=risk) == [
        f"an irreversible tool cannot have {risk.value} risk; set Risk.HIGH or Risk.CRITICAL"
    ]


def test_tool_with_default_reversibility_and_risk_is_rejected() -> None:
    """Without a word about reversing or risk it is refused: MEDIUM is too low for a point of no return."""
    problems = refusal(sound={key: SOUND[key] for key in ("name", "description", "forward")})
    assert [problem.split(";")[0] for problem in problems] == ["an irreversible tool cannot have medium risk"]


@pytest.mark.parametrize(
    "mistakes",
    [
        {"is_reversible": True, "compensate": wall.unpaint},
        {"retriable": True},
        {"lookup": wall.find_paint},
        {"check": wall.wall_is_there},
    ],
)
def test_read_only_tool_with_side_effect_options_is_rejected(mistakes: dict[str, Any]) -> None:
    """It changes nothing, so nothing of it can be undone, repeated, looked up or checked before."""
    assert refusal(sound=READ_ONLY, **mistakes) == [
        "a read-only tool cannot set is_reversible, retriable, lookup or check; remove them or read_only"
    ]


def test_looked_up_before_a_repeat_without_a_lookup() -> None:
    """It names what is missing and the other way out."""
    assert refusal(lookup=None, repeat=Repeat.LOOKED_UP) == [
        "Repeat.LOOKED_UP needs a lookup; pass lookup=... or repeat=Repeat.NEVER"
    ]


@pytest.mark.parametrize(
    "path", ["wall/{colour}", "wall//{wall}", "wall/{wall", "", "wall/{wall!r}", "wall/ {wall}"]
)
def test_invalid_acts_on_path_is_rejected(path: str) -> None:
    """It could name nothing when a plan is checked."""
    assert refusal(acts_on=("wall/{wall}", path)) == [
        f"acts_on {path!r} must be a path of literals and fields of Paint, such as 's3/{{bucket}}/{{key}}'. "
        "It can use {wall}"
    ]


@pytest.mark.parametrize("field", ["timeout", "undo_timeout"])
@pytest.mark.parametrize("seconds", [0, -1])
def test_non_positive_timeout_is_rejected(field: str, seconds: int) -> None:
    """Every attempt would be given up at once."""
    limit: dict[str, Any] = {field: timedelta(seconds=seconds)}
    assert refusal(**limit) == [f"{field} must be positive"]


def test_negative_max_provider_delay_is_rejected() -> None:
    """Nobody acts before being asked."""
    assert refusal(late_for=timedelta(seconds=-1)) == ["max_provider_delay (late_for) must not be negative"]


def test_undo_if_unsure_requires_defaults_for_all_result_fields() -> None:
    """It has to do without a result, so that no field of one is required."""
    (said,) = refusal(undo_if_unsure=True)
    assert "a default for every field" in said


@pytest.mark.parametrize("seconds", [0, -1])
def test_non_positive_undo_window_is_rejected(seconds: int) -> None:
    """It could never be undone."""
    assert refusal(undo_within=timedelta(seconds=seconds)) == [
        "undo_within must be positive, or None for no limit"
    ]


@pytest.mark.parametrize(
    ("forward", "written"),
    [
        (wall.two_parameters, "(call: Call[Paint], layers: int)"),
        (wall.many_parameters, "(*calls: Call[Paint])"),
        (wall.named_parameters, "(**calls: Call[Paint])"),
        (wall.no_parameter, "()"),
        (wall.unannotated_parameter, "(call)"),
        (wall.dictionary, "(call: dict[str, typing.Any])"),
        (wall.bare_request, "(request: Paint)"),
        (wall.optional_call, "(call: Call[Paint] | None)"),
        (wall.Painter.paint, "(self, _call: Call[Paint])"),
    ],
)
def test_forward_not_taking_exactly_one_call_is_rejected(forward: Callable[..., Any], written: str) -> None:
    """Temporal would hand over a dict; the refusal shows the parameters as they are written."""
    assert refusal(sound=IRREVERSIBLE, forward=forward) == [
        f"forward: takes {written}, but must take exactly one Call[...] of a rescind.Request"
    ]


@pytest.mark.parametrize(
    ("forward", "returned"),
    [
        (wall.no_return, "an unannotated value"),
        (wall.plain_return, "dict[str, int]"),
        (wall.optional_return, "Painted | None"),
    ],
)
def test_forward_not_returning_result_is_rejected(forward: Callable[..., Any], returned: str) -> None:
    """Without a typed result nobody knows whether anything was changed."""
    assert refusal(sound=IRREVERSIBLE, forward=forward) == [
        f"forward: returns {returned}, but must return a rescind.Result"
    ]


@pytest.mark.parametrize(
    ("compensate", "written"),
    [(wall.unwash, "(receipt: Receipt[Wash, Washed])"), (wall.unpaint_by_call, "(call: Call[Paint])")],
)
def test_compensation_not_taking_matching_receipt_is_rejected(
    compensate: Callable[..., Any], written: str
) -> None:
    """It is undone with what its own forward leaves behind."""
    assert refusal(compensate=compensate) == [
        f"compensate: takes {written}, but must take one Receipt[Paint, Painted]"
    ]


def test_compensation_not_returning_restoration_is_rejected() -> None:
    """It answers with a Restoration."""
    assert refusal(compensate=wall.unpaint_silently) == [
        "compensate: returns None, but must return Restoration"
    ]


def test_lookup_for_different_request_type_is_rejected() -> None:
    """It is asked about the call that forward was given."""
    assert refusal(lookup=wall.find_wash) == [
        "lookup: takes (_call: Call[Wash]), but must take one Call[Paint], as forward does"
    ]


@pytest.mark.parametrize(
    ("lookup", "returned"),
    [
        (wall.find_other_result, "Applied[Washed] | Absent | Unknown"),
        (wall.find_or_none, "Applied[Painted] | None"),
        (wall.find_paint_only_when_there, "Applied[Painted]"),
    ],
)
def test_lookup_with_invalid_return_type_is_rejected(lookup: Callable[..., Any], returned: str) -> None:
    """It says applied with this tool's result, absent or unknown, and has at least two answers to choose from."""
    assert refusal(lookup=lookup) == [
        f"lookup: returns {returned}, but must return a union of at least two of Applied[Painted], Absent and Unknown"
    ]


def test_valid_check_is_accepted_for_reversible_and_irreversible_tools() -> None:
    """It is accepted for a tool with an undo and for one without."""
    for sound in (SOUND, IRREVERSIBLE):
        assert declare(sound=sound, check=wall.wall_is_there).check is wall.wall_is_there


def test_check_for_different_request_type_is_rejected() -> None:
    """It is asked about the call that forward is about to be given."""
    assert refusal(check=wall.wash_is_there) == [
        "check: takes (_call: Call[Wash]), but must take one Call[Paint], as forward does"
    ]


def test_check_returning_value_is_rejected() -> None:
    """A `False` would let the call go; it says no by raising."""
    assert refusal(check=wall.is_wall_there) == [
        "check: returns bool, but must return None; raise rescind.evidence.Refused to prevent the call"
    ]


def test_forward_without_activity_decorator_is_rejected() -> None:
    """It lacks the decorator."""
    assert refusal(sound=IRREVERSIBLE, forward=wall.undecorated) == [
        "forward: undecorated is not an activity; decorate it with @activity.defn"
    ]


@pytest.mark.parametrize(
    ("forward", "kind"),
    [
        (wall.Painter(1), "a Painter"),
        (wall.Painter, "the class Painter"),
        (partial(wall.paint), "a partial"),
    ],
)
def test_something_else_that_can_be_called(forward: Callable[..., Any], kind: str) -> None:
    """Only functions and methods have a name and annotations."""
    assert refusal(sound=IRREVERSIBLE, forward=forward) == [
        f"forward: {kind} is not a function; pass a function or method decorated with @activity.defn"
    ]


def test_unresolvable_annotation_is_rejected_with_missing_name() -> None:
    """It says which name is missing, and that it has to be there at run time."""
    assert refusal(sound=IRREVERSIBLE, forward=wall.unresolved) == [
        "forward: unresolved is not an activity; decorate it with @activity.defn",
        "forward: cannot resolve an annotation: name 'Elsewhere' is not defined; Temporal reads annotations at run "
        "time, so import their types at module level and not under TYPE_CHECKING",
    ]


def test_activity_name_with_reserved_prefix_is_rejected() -> None:
    """The prefix is kept for Rescind's own activities."""
    assert refusal(sound=IRREVERSIBLE, forward=wall.named_like_ours) == [
        "forward: the activity name 'rescind.paint' uses the reserved prefix 'rescind.'; set @activity.defn(name=...)"
    ]


@pytest.mark.parametrize(
    ("forward", "what"),
    [
        (wall.secretly, "request PaintSecretly"),
        (wall.by_secret_number, "request PaintBySecretNumber"),
        (wall.answer_secretly, "result PaintedSecretly"),
    ],
)
def test_secret_field_in_request_or_result_is_rejected(forward: Callable[..., Any], what: str) -> None:
    """It would be masked on the way, and a secret belongs to the worker."""
    assert refusal(sound=IRREVERSIBLE | {"lookup": None}, forward=forward) == [
        f"the {what} has a secret field, which serialization would mask; name a connection instead, and keep the "
        "secret in the worker's settings"
    ]


def test_non_json_serializable_request_is_rejected() -> None:
    """It travels and is kept as JSON."""
    assert refusal(sound=IRREVERSIBLE | {"lookup": None}, forward=wall.by_function) == [
        "the request PaintByFunction has a field that is not JSON-serializable; use JSON values or models"
    ]


def test_sync_activity_interruptible_by_cancellation_is_rejected() -> None:
    """An exception thrown into the thread could fall between the effect and its record."""
    assert refusal(sound=IRREVERSIBLE, forward=wall.interruptible) == [
        "forward: cancellation could interrupt this synchronous activity before its effect is recorded; use "
        "@activity.defn(no_thread_cancel_exception=True)"
    ]


def test_async_activity_in_sync_wrapper_is_rejected() -> None:
    """It would run in a thread and answer with a coroutine."""
    assert refusal(sound=IRREVERSIBLE, forward=wall.wrapped_in_def) == [
        "forward: a `def` wraps an `async def`, which would never be awaited; make the decorator return an `async "
        "def`"
    ]


@pytest.mark.parametrize(
    ("forward", "used"),
    [
        (wall.sleeping, "time.sleep"),
        (wall.with_boto3, "boto3.client"),
        (wall.with_subprocess, "subprocess.run"),
        (wall.with_smtp, "smtplib"),
    ],
)
def test_async_activity_using_blocking_client_is_rejected(forward: Callable[..., Any], used: str) -> None:
    """It names what blocks, also in a function of the same module and behind a late import."""
    assert refusal(sound=IRREVERSIBLE, forward=forward) == [
        f"forward: the async activity uses {used}, which blocks the worker's event loop; to run it in a thread, use "
        "`def` with @activity.defn(no_thread_cancel_exception=True)"
    ]


def test_each_declaration_checks_what_a_name_refers_to_at_that_time(monkeypatch: pytest.MonkeyPatch) -> None:
    assert refusal(sound=IRREVERSIBLE, forward=wall.sleeping)
    monkeypatch.setattr(wall, "time", asyncio)
    assert declare(sound=IRREVERSIBLE, forward=wall.sleeping).risk is Risk.HIGH


def test_async_activity_may_use_blocking_package_exception_and_constant() -> None:
    """Neither is a call, so the tool is accepted."""
    assert declare(sound=IRREVERSIBLE, forward=wall.with_blocking_names_only).risk is Risk.HIGH


def test_invalid_and_misspelled_options_are_rejected_by_name() -> None:
    """Both are ToolRefused too, by the name of the part."""
    assert refusal(version=0, forward=3, descripton="Paint.") == [
        "forward: Input should be callable",
        "version: Input should be greater than or equal to 1",
        "Tool has no option descripton; did you mean description=?",
    ]


def test_several_mistakes_at_once() -> None:
    """All are listed, so that one round mends them."""
    with pytest.raises(ToolRefused) as refused:
        declare(name="paint", description="", compensate=wall.unwash, lookup=wall.find_wash)
    assert str(refused.value) == (
        "the tool 'paint' breaks the contract:\n"
        "  - name must be a dotted lower-case identifier, such as 's3.create_bucket'\n"
        "  - description is empty; describe the tool and its undo, because planners choose tools by it\n"
        "  - compensate: takes (receipt: Receipt[Wash, Washed]), but must take one Receipt[Paint, Painted]\n"
        "  - lookup: takes (_call: Call[Wash]), but must take one Call[Paint], as forward does"
    )
    assert refused.value.tool == "paint"


def test_assignment_to_declared_tool_is_rejected() -> None:
    """No part of it can be changed afterwards."""
    tool = declare()
    with pytest.raises(ValidationError, match="Instance is frozen"):
        tool.is_reversible = False  # type: ignore[misc]  # the mistake itself
    assert tool.is_reversible


@pytest.mark.parametrize(
    ("parts", "repeats"),
    [
        ({}, Repeat.LOOKED_UP),
        ({"lookup": None}, Repeat.NEVER),
        ({"repeat": Repeat.DEDUPLICATED}, Repeat.DEDUPLICATED),
        ({"repeat": Repeat.NEVER}, Repeat.NEVER),
    ],
)
def test_repeat_policy_defaults_to_lookup_or_never_unless_declared(
    parts: dict[str, Any], repeats: Repeat
) -> None:
    """It is looked up where that can be, otherwise never repeated; what is declared counts."""
    assert declare(**parts).repeats is repeats


def test_waits_that_temporal_would_refuse() -> None:
    """A longest wait below the first is refused here; in a workflow it would stop its task for ever."""
    with pytest.raises(ValidationError, match=r"longest_wait, 30 s.*first_wait, 60 s"):
        Retries(tries=3, first_wait=timedelta(seconds=60))
    with pytest.raises(ValidationError, match="greater than 0 seconds"):
        Retries(tries=3, first_wait=timedelta(0))
    with pytest.raises(ValidationError, match="greater than or equal to 1"):
        Retries(tries=0)
