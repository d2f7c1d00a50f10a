"""Decodes raw payloads with a codec that selects its key by the serialization context."""

from temporalio.client import Client
from temporalio.converter import DataConverter, WorkflowSerializationContext


def get_workflow_converter(client: Client, workflow_id: str) -> DataConverter:
    """Return the client's data converter for the payloads of a workflow."""
    context = WorkflowSerializationContext(namespace=client.namespace, workflow_id=workflow_id)
    return client.data_converter.with_context(context)
