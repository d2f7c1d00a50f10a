"""Fixtures for the tests of monitoring and retention."""

import uuid

import pytest

from rescind.ledger import install
from tests.compat.released.workers import create_environment
from tests.rescind.ledger.conftest import server
from tests.rescind.ledger.postgres import Server
from tests.rescind.namespaces import new_namespace
from tests.system.operations.deployment import Deployment

__all__ = ["server"]


@pytest.fixture
async def deployment(server: Server, stack_environment: dict[str, str]) -> Deployment:
    address = stack_environment["TEMPORAL_ADDRESS"]
    environment = create_environment(
        server, uuid.uuid4().hex, address, await new_namespace(address, "operations")
    )
    install(environment["RESCIND_LEDGER_ADMIN_DSN"], workers=["worker"])
    return Deployment(environment)
