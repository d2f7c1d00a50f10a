"""A ledger for the conformance harness, and the three official servers."""

from contextlib import AsyncExitStack
from dataclasses import dataclass
from typing import Any

import pytest

from rescind.ledger import install
from rescind.mcp.declarations import Declaration, DeclaredTools, find_bundled_declaration
from rescind.testing import own_database
from tests.rescind.mcp.declarations.support import Connection, Steps, open_steps
from tests.rescind.mcp.declarations.worlds import WORLDS
from tests.rescind.mcp.proxies import connect


@pytest.fixture(scope="session")
def admin_dsn():
    with own_database() as dsn:
        install(dsn)
        yield dsn


@dataclass
class Served:
    """An official server with its data and its bundled declaration."""

    world: Any
    connection: Connection
    declaration: Declaration
    steps: Steps


@pytest.fixture(scope="module")
async def running_servers(tmp_path_factory, admin_dsn):
    async with AsyncExitStack() as stack:
        servers = {}
        for name, create_world in WORLDS.items():
            world = create_world(tmp_path_factory.mktemp(name))
            client = await stack.enter_async_context(connect(world.server, mode="auto"))
            declaration = find_bundled_declaration(client.server_info.name, (await client.list_tools()).tools)
            connection = Connection(client)
            steps = await stack.enter_async_context(
                open_steps(DeclaredTools(declaration, connection), admin_dsn)
            )
            servers[name] = Served(world, connection, declaration, steps)
        yield servers


@pytest.fixture
def servers(running_servers) -> dict[str, Served]:
    for served in running_servers.values():
        served.world.reset()
        served.connection.after.clear()
    return running_servers
