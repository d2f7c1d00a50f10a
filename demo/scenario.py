"""The definition of a demo scenario."""

from collections.abc import Callable, Mapping
from contextlib import AbstractContextManager, nullcontext
from dataclasses import dataclass

from embedded import Description
from embedded.scripted_model import Scripted


@dataclass(frozen=True, slots=True)
class DemoContext:
    """The local services, the environment variables that point only to them, and the scripted LLM."""

    stack: Description
    environment: Mapping[str, str]
    model: Scripted


ScenarioSetup = Callable[[DemoContext, str], AbstractContextManager[tuple[str, ...]]]


@dataclass(frozen=True, slots=True)
class Scenario:
    """One run of `starter.py` and its expected outcome.

    Attributes:
        name: The suffix of the workflow ID and of the resources that the saga creates.
        title: The heading to print.
        options: Arguments for the starter command.
        setup: Injects the fault, yields additional arguments and cleans up afterwards.
        fails_at: The step that should fail. None expects success; "" expects a rollback without a failed step.
        command: The starter command.
        rejection_note: If set, the demo rejects the saga's approval request with this note.
    """

    name: str
    title: str
    options: tuple[str, ...] = ()
    setup: ScenarioSetup = lambda _context, _name: nullcontext(())
    fails_at: str | None = None
    command: str = "provision"
    rejection_note: str | None = None
