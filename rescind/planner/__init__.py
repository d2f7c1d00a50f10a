"""Generates plans with an LLM and validates them against the tool catalogue. Requires the `planner` extra."""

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
