"""Checks docs/states.md against the state machines."""

import re
from pathlib import Path

from rescind._core.protocol._states import OUTSTANDING_STATES, RecordState, SagaState
from rescind._core.protocol._status import SagaStatus

PAGE = Path(__file__).parent.parent.parent / "docs/states.md"


def read_states(heading: str) -> set[str]:
    """Return the states in the first column of a section's table."""
    section = PAGE.read_text().split(f"## {heading}\n")[1].split("\n## ")[0]
    return set(re.findall(r"^\| `(\w+)` \|", section, re.MULTILINE))


def test_every_state_is_explained() -> None:
    """The page describes exactly the statuses, and the saga and step states."""
    assert read_states("Statuses") == set(SagaStatus)
    assert read_states("Saga states") == set(SagaState)
    assert read_states("Step states") == set(RecordState)


def test_states_page_lists_exactly_the_outstanding_states() -> None:
    """The page names exactly the outstanding states."""
    (sentence,) = re.findall(r"^(.*) \*\*outstanding\*\*", PAGE.read_text(), re.MULTILINE)
    assert set(re.findall(r"`(\w+)`", sentence)) == set(OUTSTANDING_STATES)
