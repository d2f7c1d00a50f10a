"""Scenarios for the `agent` command. The LLM's responses are scripted, so no API key is needed."""

from collections.abc import Generator
from contextlib import contextmanager

from demo._environment_plan import GOAL, build_steps
from demo.scenario import DemoContext, Scenario
from embedded.scripted_model import Calls, calls

AGENT_OPTIONS = ("--steps", "--tools", "git.create_branch,s3.create_bucket")


def build_agent_scenarios() -> list[Scenario]:
    """Return an agent whose plan is rejected at its last step, and one that rolls back to a savepoint."""
    return [
        Scenario(
            "plan",
            "Agent (scripted LLM): plans five steps and stops for approval",
            (GOAL, "--yes"),
            _script_plan,
            fails_at="announce#1",
            command="agent",
            rejection_note="the release is postponed",
        ),
        Scenario(
            "fix",
            "Agent (scripted LLM): undoes its own typo and continues",
            ("A branch and a bucket", *AGENT_OPTIONS),
            _script_correction,
            command="agent",
        ),
    ]


@contextmanager
def _script_plan(context: DemoContext, name: str) -> Generator[tuple[str, ...]]:
    """Script the LLM's plan, and set the workflow ID that the runner expects."""
    context.model.answers = [{"steps": build_steps(name)}]
    yield ("--workflow-id", f"agent-{name}")


@contextmanager
def _script_correction(context: DemoContext, name: str) -> Generator[tuple[str, ...]]:
    context.model.answers = [
        calls(("savepoint", {})),
        _build_branch_call(f"{name}-typo"),
        calls(("undo_to", {"savepoint": "savepoint-1"})),
        _build_branch_call(name),
        calls(("s3-create_bucket", {"bucket": f"env-{name}"})),
        calls(("finish", {"summary": "Created the branch and the bucket.", "success": True})),
    ]
    yield ("--workflow-id", f"agent-{name}")


def _build_branch_call(name: str) -> Calls:
    return calls(("git-create_branch", {"remote": "app", "branch": f"env/{name}", "from_ref": "main"}))
