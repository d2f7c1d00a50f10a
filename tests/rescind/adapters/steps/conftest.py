"""An application whose declarations are hidden from other tests."""

from collections.abc import Iterator

import pytest

from rescind._core.adapters._remote import REMOTE_DECLARATIONS
from rescind._core.adapters._undoable import UNDOABLE_ACTIVITIES
from tests.rescind.adapters.steps.app import App
from tests.rescind.namespaces import new_namespace


@pytest.fixture(scope="session")
async def steps_namespace(stack_environment: dict[str, str]) -> str:
    return await new_namespace(stack_environment["TEMPORAL_ADDRESS"], "steps")


@pytest.fixture(autouse=True)
def isolated_declarations() -> Iterator[None]:
    others, remote = dict(UNDOABLE_ACTIVITIES), set(REMOTE_DECLARATIONS)
    UNDOABLE_ACTIVITIES.clear()
    yield
    UNDOABLE_ACTIVITIES.clear()
    UNDOABLE_ACTIVITIES.update(others)
    for name in REMOTE_DECLARATIONS.keys() - remote:
        del REMOTE_DECLARATIONS[name]


@pytest.fixture
def app(stack_environment: dict[str, str], steps_namespace: str, ledger_dsn: str) -> App:
    return App(stack_environment["TEMPORAL_ADDRESS"], steps_namespace, ledger_dsn)
