"""Appends the legal transitions of sagas and steps to states.md."""

from collections.abc import Iterable

from sphinx.application import Sphinx

from rescind._core.protocol._states import (
    RECORD_TRANSITIONS,
    SAGA_TRANSITIONS,
    RecordTransition,
    SagaTransition,
)


def _format_section(title: str, transitions: Iterable[RecordTransition | SagaTransition]) -> str:
    lines = ["", f"## {title}", "", "| From | To | Journal events | When |", "|---|---|---|---|"]
    for transition in transitions:
        before = f"`{transition.from_}`" if transition.from_ else "(none)"
        events = ", ".join(f"`{name}`" for name in transition.by)
        lines.append(f"| {before} | `{transition.to}` | {events} | {transition.when} |")
    return "\n".join(lines) + "\n"


def _append_transitions(_app: Sphinx, page: str, source: list[str]) -> None:
    if page == "states":
        source[0] += _format_section("Saga transitions", SAGA_TRANSITIONS)
        source[0] += _format_section("Step transitions", RECORD_TRANSITIONS)


def setup(app: Sphinx) -> None:
    """Register the extension."""
    app.connect("source-read", _append_transitions)
