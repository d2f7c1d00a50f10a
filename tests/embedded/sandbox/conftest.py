"""The sandbox of the stand-ins, without a plan and with an empty log for each test of this folder."""

from collections.abc import AsyncIterator

import pytest

from embedded import Description
from tests.embedded.sandbox.servers import NAMES, ProviderClients, Servers, open_clients


@pytest.fixture
async def ask(stack: Description) -> AsyncIterator[ProviderClients]:
    """A client of servers that do what they should until they are told otherwise."""
    servers = Servers("", {name: stack.services[name].port for name in NAMES})
    async with open_clients(servers) as client:
        await client.forget()
        yield client
        await client.forget()
