"""The definition of a demo scenario."""

from collections.abc import Callable, Mapping
from contextlib import AbstractContextManager, nullcontext
from dataclasses import dataclass
from typing import Literal

from embedded import Description, addresses
from embedded.scripted_model import Scripted
from rescind.cli import ExitCode, Stopped

# The scenarios pre-approve steps and decide without a signature, and their faults assume the tools' default limits.
_CONFLICTING_SETTINGS = (
    "RESCIND_OPERATORS",
    "RESCIND_SSH_KEY",
    "RESCIND_AWS_SHOWN_WITHIN",
    "RESCIND_HTTP_SECONDS",
    "RESCIND_MAIL_SECONDS",
    "RESCIND_MIGRATION_MAX_ROWS",
)


@dataclass(frozen=True, slots=True)
class DemoContext:
    """The local services, the environment variables that point only to them, and the scripted LLM.

    Raises:
        Stopped: The environment has a setting that would change the scenarios' outcomes.
    """

    stack: Description
    environment: Mapping[str, str]
    model: Scripted

    def __post_init__(self) -> None:
        defaults = addresses(self.stack)
        changed = (name for name, value in self.environment.items() if value and value != defaults.get(name))
        if names := sorted(name for name in changed if name.upper() in _CONFLICTING_SETTINGS):
            unset = " ".join(f"-u {name}" for name in names)
            raise Stopped(
                f"The demo's scripted scenarios cannot run with {' and '.join(names)} set. No scenario was "
                f"started. Run `env {unset} make demo`, or try your settings with `make up`.",
                ExitCode.BAD_INPUT,
            )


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
        decision: The command with which the demo approves a step, or confirms a booking that is in doubt.
        creates: If set, the kind of each resource that a committed saga must have created.
    """

    name: str
    title: str
    options: tuple[str, ...] = ()
    setup: ScenarioSetup = lambda _context, _name: nullcontext(())
    fails_at: str | None = None
    command: str = "provision"
    rejection_note: str | None = None
    decision: Literal["approve", "confirm"] | None = None
    creates: tuple[str, ...] = ()
