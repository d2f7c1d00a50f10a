"""An application whose declarations are hidden from other tests."""

from collections.abc import Iterator

import pytest

from rescind._core.adapters._remote import REMOTE_DECLARATIONS
from rescind._core.adapters._undoable import UNDOABLE_ACTIVITIES
from rescind._core.worker.remote import _remote_steps
from tests.rescind.adapters.steps.app import App
from tests.rescind.namespaces import new_namespace


@pytest.fixture(scope="session")
async def steps_namespace(stack_environment: dict[str, str]) -> str:
    return await new_namespace(stack_environment["TEMPORAL_ADDRESS"], "steps")


@pytest.fixture(autouse=True)
def isolated_declarations() -> Iterator[None]:
    saved = [(registry, dict(registry)) for registry in (UNDOABLE_ACTIVITIES, REMOTE_DECLARATIONS)]
    for registry, _ in saved:
        registry.clear()
    _remote_steps._build_tool.cache_clear()  # workers share remote tools by name
    yield
    _remote_steps._build_tool.cache_clear()
    for registry, others in saved:
        registry.clear()
        registry.update(others)


@pytest.fixture
def app(stack_environment: dict[str, str], steps_namespace: str, ledger_dsn: str) -> App:
    return App(stack_environment["TEMPORAL_ADDRESS"], steps_namespace, ledger_dsn)
