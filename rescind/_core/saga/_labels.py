"""Builds the labels that a saga's steps and approval requests take to the ledger."""

from temporalio import workflow

from rescind._core.protocol._labels import MAX_REFERENCE_CHARS, SagaLabels
from rescind._core.saga._state import SagaContext


def build_labels(context: SagaContext) -> SagaLabels | None:
    """Return the saga's labels. A child saga has none: it knows its root only from a header, which is not encrypted."""
    if context.parent is not None:
        return None
    reference = context.options.reference[:MAX_REFERENCE_CHARS] if context.options.reference else None
    return SagaLabels(workflow_type=workflow.info().workflow_type, reference=reference)
