"""Fixtures for tests of the proxy."""

import pytest

from tests.support.commands import long_deadlines

pytestmark = pytest.mark.ci

__all__ = ["long_deadlines"]


@pytest.fixture(scope="session")
def proxy_environment(stack_environment: dict[str, str], ledger_dsn: str) -> dict[str, str]:
    """The environment of a proxy that uses the test servers as its configured servers."""
    return stack_environment | {"RESCIND_LEDGER_DSN": ledger_dsn}
