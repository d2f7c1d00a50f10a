"""An old import path, which the workflows of earlier releases use."""

from temporalio import workflow

with workflow.unsafe.imports_passed_through():
    from workflows.models import ValidatedInput

__all__ = ["ValidatedInput"]
