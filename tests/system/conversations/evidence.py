"""What the model's provider, the shop's provider, the caller and the operators saw of a conversation."""

from __future__ import annotations

from dataclasses import dataclass, field

from rescind import SagaReport
from tests.system.conversations.scripts import Call, Conversation, Ending, Fault


@dataclass(eq=False)
class Response:
    """A model's response, and the outputs of its calls if the model was asked again.

    `goal` names the run. `parent` is the response that started a sub-agent's run.
    """

    goal: str
    calls: list[Call]
    ending: Ending | None = None
    parent: Response | None = None
    outputs: list[str] = field(default_factory=list)


@dataclass(eq=False)
class Write:
    """A request to the provider. `entry` is the ID that it added to the books, if any.

    `reference` is the step's idempotency key, and `response` the latest one that had asked for such a call.
    """

    function: str
    item: str
    reference: str
    entry: str | None = None
    reverses: str | None = None
    fault: Fault | None = None
    response: Response | None = None
    is_compensation: bool = False


@dataclass
class Turn:
    """One saga. `report` is what its caller received, and `final_report` what the ledger says after the trial."""

    responses: list[Response] = field(default_factory=list)
    writes: list[Write] = field(default_factory=list)
    report: SagaReport | None = None
    final_report: SagaReport | None = None


@dataclass
class Evidence:
    """`error` says why the last turn has no report. `defers` is false on a release that cannot queue the email."""

    conversation: Conversation
    turns: list[Turn] = field(default_factory=list)
    alerts: list[str] = field(default_factory=list)
    error: str | None = None
    defers: bool = True
    has_killed_worker: bool = False

    @property
    def writes(self) -> list[Write]:
        return [write for turn in self.turns for write in turn.writes]

    def describe(self) -> str:
        lines = [repr(self.conversation)]
        for number, turn in enumerate(self.turns, 1):
            lines.append(f"turn {number}")
            lines += (
                f"  {each.goal}: {each.ending or each.calls} -> {each.outputs}" for each in turn.responses
            )
            lines += (
                f"  {each.function} {each.item}{' (undo)' * each.is_compensation}: {each.entry} {each.fault or ''}"
                for each in turn.writes
            )
            for report in filter(None, (turn.report, turn.final_report)):
                steps = ", ".join(f"{step.step} {step.state}" for step in report.steps)
                lines.append(f"  {report.outcome}: {steps}; beside: {report.beside}; error: {report.error}")
        return "\n".join([*lines, *self.alerts])
