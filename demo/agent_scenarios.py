"""Scenarios for the agent loop. The LLM's responses are scripted, so no API key is needed."""

from collections.abc import Generator
from contextlib import contextmanager
from functools import partial

from demo.scenario import DemoContext, Scenario
from embedded.scripted_model import Calls, calls

AGENT_OPTIONS = ("--steps", "--tools", "git.create_branch,s3.create_bucket")


def build_agent_scenarios() -> list[Scenario]:
    """Return an agent that rolls back to a savepoint and continues, and one that gives up."""
    return [
        Scenario(
            "fix",
            "Agent (scripted LLM): undoes its own typo and continues",
            ("A branch and a bucket", *AGENT_OPTIONS),
            partial(_script_responses, gives_up=False),
            command="agent",
        ),
        Scenario(
            "gives-up",
            "Agent (scripted LLM): gives up after a failed step",
            ("A bucket and a hotfix branch", *AGENT_OPTIONS),
            partial(_script_responses, gives_up=True),
            fails_at="",
            command="agent",
        ),
    ]


@contextmanager
def _script_responses(context: DemoContext, name: str, *, gives_up: bool) -> Generator[tuple[str, ...]]:
    """Script the LLM's responses, and set the workflow ID that the runner expects."""
    bucket = "s3-create_bucket", {"bucket": f"env-{name}"}
    if gives_up:
        context.model.answers = [
            calls(bucket),
            _build_branch_call(name, "release/1.0"),
            calls(("give_up", {"reason": "there is no release/1.0 to start from"})),
        ]
    else:
        context.model.answers = [
            calls(("savepoint", {})),
            _build_branch_call(f"{name}-typo", "main"),
            calls(("undo_to", {"savepoint": "savepoint-1"})),
            _build_branch_call(name, "main"),
            calls(bucket),
            calls(("finish", {"summary": "Created the branch and the bucket."})),
        ]
    yield ("--workflow-id", f"agent-{name}")


def _build_branch_call(name: str, from_ref: str) -> Calls:
    return calls(("git-create_branch", {"remote": "app", "branch": f"env/{name}", "from_ref": from_ref}))
