"""Reconciliation: one durable workflow for each saga with steps that are stuck or in doubt."""

from rescind._core.protocol._operator_input import Hold
from rescind._core.protocol._system_workflows import Reconciled, reconciliation_id
from rescind._core.reconciliation._alerts import Alert, AlertChannel, OpenLine, Pace, Severity
from rescind._core.reconciliation._alerts import SweepFinding as Question
from rescind._core.reconciliation._payloads import Action, Answer, HoldInput, OperatorInput
from rescind._core.reconciliation._search_attributes import SearchAttributesMissing, ensure_search_attributes
from rescind._core.reconciliation._workflow import ensure_reconciliation
from rescind._core.saga._system_workflows import open_reconciliation

# Names of earlier releases.
Verb = Action
Word = OperatorInput

__all__ = [
    "Action",
    "Alert",
    "AlertChannel",
    "Answer",
    "Hold",
    "HoldInput",
    "OpenLine",
    "OperatorInput",
    "Pace",
    "Question",
    "Reconciled",
    "SearchAttributesMissing",
    "Severity",
    "Verb",
    "Word",
    "ensure_reconciliation",
    "ensure_search_attributes",
    "open_reconciliation",
    "reconciliation_id",
]
