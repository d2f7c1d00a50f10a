"""Declarative plans: tool metadata, validation, dry runs and the workflow that executes them."""

from rescind.plans._catalogue_entry import (
    CatalogueEntry,
    GradeOf,
    ProvenGrade,
    ToolClass,
    certified,
    class_of,
    entries,
    entry_of,
    unverified,
)
from rescind.plans._export import (
    anthropic_tools,
    called_arguments,
    called_tool,
    function_name,
    mcp_tools,
    openai_tools,
)
from rescind.plans._messages import (
    ANSWERS,
    ASK_MODEL,
    Ask,
    Became,
    Continuing,
    PlanDone,
    PlanOrder,
    Proposal,
    Question,
    StepDone,
)
from rescind.plans._messages import (
    ModelAnswer as Answer,
)
from rescind.plans._plan import Fault, Plan, Problem, Retry, Skip, Step, Substitute
from rescind.plans._preview import Left, StepPreview, preview
from rescind.plans._validate import Checked, check
from rescind.plans._workflow import ExecutePlan

__all__ = [
    "ANSWERS",
    "ASK_MODEL",
    "Answer",
    "Ask",
    "Became",
    "CatalogueEntry",
    "Checked",
    "Continuing",
    "ExecutePlan",
    "Fault",
    "GradeOf",
    "Left",
    "Plan",
    "PlanDone",
    "PlanOrder",
    "Problem",
    "Proposal",
    "ProvenGrade",
    "Question",
    "Retry",
    "Skip",
    "Step",
    "StepDone",
    "StepPreview",
    "Substitute",
    "ToolClass",
    "anthropic_tools",
    "called_arguments",
    "called_tool",
    "certified",
    "check",
    "class_of",
    "entries",
    "entry_of",
    "function_name",
    "mcp_tools",
    "openai_tools",
    "preview",
    "unverified",
]
