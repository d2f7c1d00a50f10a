"""Generates plans with an LLM and validates them against the tool catalogue. Requires the `planner` extra.

Before a model sees a result or an error, Rescind redacts these secrets from its own environment: the values of
variables whose names end in `KEY`, `TOKEN`, `SECRET` or `PASSWORD`, the keys in `RESCIND_KEYS`, and passwords in URLs
and PostgreSQL DSNs. Secrets shorter than eight characters are sent as they are. A password that is an ordinary word,
such as `postgres`, is also replaced wherever that word appears.

To offer the tools to a model yourself, use `openai_tools`, `anthropic_tools` or `mcp_tools` from `rescind.plans`.
"""

from rescind.planner._draft_activity import planner_activities
from rescind.planner._llm import NotReady, require_ready
from rescind.planner._propose import ModelFailed, planner_worker, propose
from rescind.planner._workflow import ProposePlan
from rescind.plans import ANSWERS, Answer, PlanRequest, Proposal, Question

# Names of earlier releases.
Ask = PlanRequest
answering = planner_worker

__all__ = [
    "ANSWERS",
    "Answer",
    "Ask",
    "ModelFailed",
    "NotReady",
    "PlanRequest",
    "Proposal",
    "ProposePlan",
    "Question",
    "answering",
    "planner_activities",
    "planner_worker",
    "propose",
    "require_ready",
]
