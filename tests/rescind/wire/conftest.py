"""The servers, and an application whose declarations are hidden from other tests."""

import pytest

from tests.rescind.adapters.steps.conftest import app, isolated_declarations, steps_namespace  # noqa: F401  (fixtures)
from tests.rescind.wire.servers import Api, Counters, serve


@pytest.fixture
def api():
    with serve(Api()) as server:
        yield server


@pytest.fixture
def counters():
    with serve(Counters()) as server:
        yield server
