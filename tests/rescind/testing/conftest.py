"""The servers for the checks of this folder."""

from collections.abc import Iterator

import pytest

from rescind.testing import own_database

pytestmark = pytest.mark.ci


@pytest.fixture(scope="session")
def test_ledger() -> Iterator[str]:
    """A database of this session's own."""
    with own_database() as dsn:
        yield dsn


@pytest.fixture
def temporal(stack_environment: dict[str, str]) -> str:
    return stack_environment["TEMPORAL_ADDRESS"]
