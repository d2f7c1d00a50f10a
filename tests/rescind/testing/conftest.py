"""The servers for the checks of this folder."""

import functools
from collections.abc import Callable, Iterator
from datetime import timedelta
from typing import Any

import pytest

from rescind import RescindPlugin, testing
from rescind._core._timings import TIMINGS
from rescind.ledger import install
from rescind.testing import own_database, own_temporal

pytestmark = pytest.mark.ci

PATIENCE = timedelta(minutes=4)
"""With the default, a healthy run on a busy machine can count as hung."""


@pytest.fixture(scope="session")
def test_ledger() -> Iterator[str]:
    """A database of this session's own."""
    with own_database() as dsn:
        install(dsn)
        yield dsn


@pytest.fixture
def temporal(stack_environment: dict[str, str]) -> str:
    return stack_environment["TEMPORAL_ADDRESS"]


@pytest.fixture
def check_saga(temporal: str) -> Callable[..., Any]:
    """`check_saga` for a workflow that does not use Rescind."""
    return functools.partial(testing.check_saga, temporal=temporal, patience=PATIENCE)


@pytest.fixture(scope="package")
def private_temporal() -> Iterator[str]:
    """A server without the system workers of other tests, which use another ledger."""
    with own_temporal() as address:
        yield address


@pytest.fixture
def check_rescind_saga(private_temporal: str, test_ledger: str, monkeypatch) -> Callable[..., Any]:
    """`check_saga` with the plugin. A run that waited for the default provider delay would count as hung."""
    monkeypatch.setattr(TIMINGS, "default_provider_delay_seconds", 3600)

    def check(*arguments: Any, **options: Any) -> Any:
        plugins = [RescindPlugin(ledger=test_ledger, sweeping=None)]
        defaults = {"temporal": private_temporal, "plugins": plugins, "patience": PATIENCE}
        return testing.check_saga(*arguments, **defaults | options)

    return check
