"""Registers Rescind's search attributes."""

import asyncio
import logging
import uuid
from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager, suppress

from google.protobuf.duration_pb2 import Duration
from temporalio.api.common.v1 import WorkflowExecution, WorkflowType
from temporalio.api.enums.v1 import IndexedValueType
from temporalio.api.operatorservice.v1 import AddSearchAttributesRequest, ListSearchAttributesRequest
from temporalio.api.taskqueue.v1 import TaskQueue
from temporalio.api.workflowservice.v1 import DeleteWorkflowExecutionRequest, StartWorkflowExecutionRequest
from temporalio.client import Client
from temporalio.common import SearchAttributeKey
from temporalio.service import RPCError, RPCStatusCode

from rescind._core._timings import TIMINGS
from rescind._core.approvals._payloads import WAITS_FOR_ATTRIBUTE
from rescind._core.contract._errors import RescindError
from rescind._core.protocol._saga_activities import STATE_ATTRIBUTE

SAGA_ATTRIBUTE = SearchAttributeKey.for_keyword("RescindSaga")

SEVERITY_ATTRIBUTE = SearchAttributeKey.for_keyword("RescindSeverity")

SEARCH_ATTRIBUTE_NAMES = (
    SAGA_ATTRIBUTE.name,
    SEVERITY_ATTRIBUTE.name,
    WAITS_FOR_ATTRIBUTE.name,
    STATE_ATTRIBUTE.name,
)

_OPTIONAL_ATTRIBUTES = {WAITS_FOR_ATTRIBUTE.name, STATE_ATTRIBUTE.name}
"""Only logged if they cannot be registered. An old reconciliation sets the other two without a check."""

MAX_KEYWORD_BYTES = 255
"""Some visibility stores reject longer keyword values."""

_TEMPORAL_CLOUD_DOMAINS = (".tmprl.cloud", ".api.temporal.io")

_LOG = logging.getLogger(__name__)

_MAX_REGISTRATION_POLLS = 20

_LOCK_ID = "rescind-search-attributes"
_LOCK_SECONDS = 30


class SearchAttributesMissing(RescindError):
    """Search attributes are missing from the namespace and could not be registered."""


class _ToleratedAbsence(SearchAttributesMissing):
    """The missing attributes are optional or cannot be listed, which `ensure_search_attributes` only logs."""


async def ensure_search_attributes(client: Client) -> None:
    """Register any missing search attributes in the client's namespace. Safe to call concurrently.

    If the server does not allow listing attributes, log a warning.

    Raises:
        SearchAttributesMissing: Registration failed. The message includes the command to run.
        temporalio.service.RPCError: The server is unavailable.
    """
    try:
        await require_search_attributes(client)
    except _ToleratedAbsence as error:
        _LOG.warning("%s", error)


async def require_search_attributes(client: Client) -> None:
    """Like `ensure_search_attributes`, but raise `SearchAttributesMissing` unless all attributes are available."""
    missing, command, is_listed = await find_missing_attributes(client)
    if missing and not is_listed:
        raise _ToleratedAbsence(
            f"the namespace {client.namespace!r} cannot be searched by {', '.join(missing)}, and this client may not "
            f"register search attributes. Ask an administrator to run: {command}"
        )
    while missing:
        async with _try_registration_lock(client) as may_register:
            missing = await _missing_attribute_names(client)  # another caller may have registered some
            if may_register:
                # The required attributes go first and alone, so that a rejected optional one cannot block them.
                if required := [name for name in missing if name not in _OPTIONAL_ATTRIBUTES]:
                    await _register_attributes(client, required, command)
                if optional := [name for name in missing if name in _OPTIONAL_ATTRIBUTES]:
                    await _register_attributes(client, optional, command)
                return
        await asyncio.sleep(0.5)


@asynccontextmanager
async def _try_registration_lock(client: Client) -> AsyncGenerator[bool]:
    """Yield whether the caller may register attributes, which it may not while another caller does.

    Before server 1.31.1, concurrent registrations of one name would each take a column of the visibility store.
    The lock is the ID of a workflow that no worker runs, so it needs no ledger, and it expires if its holder dies.
    """
    request = StartWorkflowExecutionRequest(
        namespace=client.namespace,
        workflow_id=_LOCK_ID,
        workflow_type=WorkflowType(name="rescind.SearchAttributeLock"),
        task_queue=TaskQueue(name=_LOCK_ID),
        workflow_execution_timeout=Duration(seconds=_LOCK_SECONDS),
        identity=client.identity,
        request_id=str(uuid.uuid4()),
    )
    try:
        lock = await client.workflow_service.start_workflow_execution(request, retry=True)
    except RPCError as error:  # a client that may not start workflows registers without the lock
        yield error.status is not RPCStatusCode.ALREADY_EXISTS
        return
    try:
        yield True
    finally:
        run = WorkflowExecution(workflow_id=_LOCK_ID, run_id=lock.run_id)
        with suppress(RPCError):
            await client.workflow_service.delete_workflow_execution(
                DeleteWorkflowExecutionRequest(namespace=client.namespace, workflow_execution=run),
                timeout=TIMINGS.sweep_delete_timeout,
            )


async def find_missing_attributes(client: Client) -> tuple[list[str], str, bool]:
    """Return the missing attributes, the command that registers them, and whether the server allows listing them.

    Raises:
        temporalio.service.RPCError: The server is unavailable.
    """
    try:
        missing = await _missing_attribute_names(client)
        is_listed = True
    except RPCError as error:  # Temporal Cloud has no OperatorService
        if error.status not in (RPCStatusCode.PERMISSION_DENIED, RPCStatusCode.UNIMPLEMENTED):
            raise
        missing = list[str](SEARCH_ATTRIBUTE_NAMES)
        is_listed = False
        for name in SEARCH_ATTRIBUTE_NAMES:  # a query succeeds only if its attribute exists
            with suppress(RPCError):
                await client.count_workflows(
                    f"{name} = 'probe'", rpc_timeout=TIMINGS.workflow_describe_timeout
                )
                missing.remove(name)
    return missing, _format_register_command(client, missing), is_listed


async def _missing_attribute_names(client: Client) -> list[str]:
    request = ListSearchAttributesRequest(namespace=client.namespace)
    registered = await client.operator_service.list_search_attributes(request, retry=True)
    return [name for name in SEARCH_ATTRIBUTE_NAMES if name not in registered.custom_attributes]


async def _register_attributes(client: Client, missing: list[str], command: str) -> None:
    keyword = IndexedValueType.INDEXED_VALUE_TYPE_KEYWORD
    request = AddSearchAttributesRequest(
        namespace=client.namespace, search_attributes=dict.fromkeys(missing, keyword)
    )
    try:
        await client.operator_service.add_search_attributes(request, retry=True)
    except RPCError as error:
        if error.status is not RPCStatusCode.ALREADY_EXISTS:
            kind = _ToleratedAbsence if _OPTIONAL_ATTRIBUTES.issuperset(missing) else SearchAttributesMissing
            raise kind(
                f"the namespace {client.namespace!r} has no search attribute {' and no '.join(missing)}, and "
                f"registration failed: {error.message}. Ask an administrator to run: {command}"
            ) from error
    for _ in range(_MAX_REGISTRATION_POLLS):
        if not set(missing) & set(await _missing_attribute_names(client)):
            return
        await asyncio.sleep(0.5)


def _format_register_command(client: Client, missing: list[str]) -> str:
    host = client.service_client.config.target_host
    if any(domain in host for domain in _TEMPORAL_CLOUD_DOMAINS):  # Temporal Cloud has no OperatorService
        command = f"temporal cloud namespace search-attribute create --namespace {client.namespace}"
        return " && ".join(f"{command} --name {name} --type Keyword" for name in missing)
    names = " ".join(f"--name {name} --type Keyword" for name in missing)
    return f"temporal operator search-attribute create --namespace {client.namespace} {names}"
