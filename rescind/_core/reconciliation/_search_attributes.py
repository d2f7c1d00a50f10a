"""Registers Rescind's search attributes."""

from __future__ import annotations

import asyncio
import logging

from temporalio.api.enums.v1 import IndexedValueType
from temporalio.api.operatorservice.v1 import AddSearchAttributesRequest, ListSearchAttributesRequest
from temporalio.client import Client
from temporalio.common import SearchAttributeKey
from temporalio.service import RPCError, RPCStatusCode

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
"""Only logged if they cannot be registered. Reconciliations on 0.2.0 and earlier workers need the other two."""

MAX_KEYWORD_BYTES = 255
"""Some visibility stores reject longer keyword values."""

_TEMPORAL_CLOUD_DOMAINS = (".tmprl.cloud", ".api.temporal.io")

_LOG = logging.getLogger(__name__)

_MAX_REGISTRATION_POLLS = 20


class SearchAttributesMissing(RescindError):
    """Search attributes are missing from the namespace and could not be registered."""


async def ensure_search_attributes(client: Client) -> None:
    """Register any missing search attributes in the client's namespace. Safe to call concurrently.

    If the server does not allow listing attributes, log a warning.

    Raises:
        SearchAttributesMissing: Registration failed. The message includes the command to run.
        temporalio.service.RPCError: The server is unavailable.
    """
    try:
        missing = await _missing_attribute_names(client)
    except RPCError as error:
        if error.status not in (RPCStatusCode.PERMISSION_DENIED, RPCStatusCode.UNIMPLEMENTED):
            raise
        _LOG.warning(
            "cannot check whether the namespace has the search attributes %s (%s). Without them, searches do not find "
            "sagas that need an operator or an approval; alerts are unaffected. To register them, run: %s",
            ", ".join(SEARCH_ATTRIBUTE_NAMES),
            error.message,
            _format_register_command(client, list(SEARCH_ATTRIBUTE_NAMES)),
        )
        return
    for names in (
        [name for name in missing if name not in _OPTIONAL_ATTRIBUTES],
        [name for name in missing if name in _OPTIONAL_ATTRIBUTES],
    ):
        if names:
            await _register_attributes(client, names, _format_register_command(client, missing))


async def try_ensure_search_attributes(client: Client) -> None:
    """Like `ensure_search_attributes`, but only log a failed registration, because workers run without them."""
    try:
        await ensure_search_attributes(client)
    except SearchAttributesMissing as error:
        _LOG.warning("%s", error)


async def find_missing_attributes(client: Client) -> tuple[list[str], str]:
    """Return the missing search attributes and the command that registers them. Raise RPCError if listing fails."""
    missing = await _missing_attribute_names(client)
    return missing, _format_register_command(client, missing)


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
        if error.status is not RPCStatusCode.ALREADY_EXISTS and _OPTIONAL_ATTRIBUTES.issuperset(missing):
            _LOG.warning(
                "the namespace %r has no search attribute %s, so the Web UI cannot list which sagas are waiting, "
                "undone or need an operator. Registration failed: %s. To register manually, run: %s",
                client.namespace,
                " and no ".join(missing),
                error.message,
                command,
            )
            return
        if error.status is not RPCStatusCode.ALREADY_EXISTS:
            raise SearchAttributesMissing(
                f"the namespace {client.namespace!r} has no search attribute {' and no '.join(missing)}, and "
                f"registration failed: {error.message}. Searches do not find reconciliations; alerts are unaffected. "
                f"Ask an administrator to run: {command}"
            ) from error
    for _ in range(_MAX_REGISTRATION_POLLS):
        if not set(missing) & set(await _missing_attribute_names(client)):
            return
        await asyncio.sleep(0.5)


def _format_register_command(client: Client, missing: list[str]) -> str:
    host = client.service_client.config.target_host
    if any(domain in host for domain in _TEMPORAL_CLOUD_DOMAINS):  # Temporal Cloud has no OperatorService
        attributes = " ".join(f"--search-attribute {name}=Keyword" for name in missing)
        return f"tcld namespace search-attributes add --namespace {client.namespace} {attributes}"
    names = " ".join(f"--name {name} --type Keyword" for name in missing)
    return f"temporal operator search-attribute create --namespace {client.namespace} {names}"
