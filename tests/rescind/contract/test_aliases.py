"""Constructor options that have two names."""

from datetime import timedelta
from typing import Any

import pytest
from pydantic import ValidationError
from temporalio import activity

from rescind import Catalogue, Retries, Saga, Tool, ToolRefused, undoable
from rescind._core._timings import TIMINGS, Timings
from rescind._core.adapters._undoable import UNDOABLE_ACTIVITIES
from tests.rescind.contract.typing.things import hang, take_down

SECOND = timedelta(seconds=1)


def _classify(_: BaseException) -> None:
    return None


def _declare(**options: Any) -> Tool[Any, Any]:
    return Tool(
        name="wall.hang",
        description="Hang.",
        forward=hang,
        compensate=take_down,
        is_reversible=True,
        **options,
    )


@activity.defn
async def _ignore(value: object) -> None:
    """Do nothing."""


def test_retry_policy_names() -> None:
    """Temporal's names set the same fields, and the serialized form keeps the field names."""
    retries = Retries(maximum_attempts=3, initial_interval=SECOND, maximum_interval=2 * SECOND)
    assert retries.model_dump() == {"tries": 3, "first_wait": SECOND, "longest_wait": 2 * SECOND}
    assert Retries.model_validate_json(retries.model_dump_json(), strict=True) == retries
    assert retries.model_copy(update={"maximum_attempts": 1}).tries == 1


def test_tool_aliases_set_same_fields_and_survive_revalidation() -> None:
    """The aliases set the same fields, which survive revalidation in a catalogue."""
    tool = _declare(classify_error=_classify, max_provider_delay=SECOND)
    assert Catalogue([tool])[tool.name] == _declare(proves=_classify, late_for=SECOND)
    assert tool.model_copy(update={"max_provider_delay": 2 * SECOND}).late_for == 2 * SECOND


def test_undoable_with_classifier() -> None:
    """`classify_error` replaces the adapter's default classifier."""
    tool = undoable(
        _ignore, undo="restore", classify_error=_classify, idempotent=True, undo_idempotent=True, creates=True
    )
    del UNDOABLE_ACTIVITIES[_ignore.__name__]
    assert tool.proves is _classify


def test_option_passed_under_both_names_is_rejected() -> None:
    """Passing an option under both names is an error."""
    with pytest.raises(ValidationError, match="maximum_attempts"):
        Retries(tries=2, maximum_attempts=2)
    with pytest.raises(ToolRefused, match="max_provider_delay"):
        _declare(late_for=SECOND, max_provider_delay=SECOND)
    with pytest.raises(TypeError, match="on_failure and tell"):
        Saga(on_failure=[_ignore], tell=[_ignore])


def test_omitted_delay_reads_as_zero_but_differs_from_a_stated_zero_in_every_copy(monkeypatch) -> None:
    monkeypatch.setattr(TIMINGS, "default_provider_delay_seconds", Timings().default_provider_delay_seconds)
    for options, expected in (({}, 30 * SECOND), ({"max_provider_delay": timedelta(0)}, timedelta(0))):
        tool = _declare(**options)
        for copy in (tool, Tool(**dict(tool)), tool.model_copy(deep=True), Tool(**tool.model_dump())):
            assert (copy.late_for, copy.provider_delay) == (timedelta(0), expected)
