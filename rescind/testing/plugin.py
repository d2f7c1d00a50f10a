"""The pytest fixtures for testing tools and sagas, and their types. pytest registers the fixtures automatically."""

from collections.abc import Awaitable, Callable
from typing import Any, Protocol

from temporalio.converter import DataConverter

from rescind._core.contract._models import Request, Result
from rescind._core.contract._tool import Tool
from rescind._core.protocol._conformance_report import Certificate
from rescind.testing._world import World
from rescind.testing.saga._results import SagaCheck
from rescind_dev._pytest_plugin import LEDGER_VARIABLE as VARIABLE
from rescind_dev._pytest_plugin import (
    TEMPORAL_VARIABLE,
    rescind_check_saga,
    rescind_check_tool,
    rescind_test_ledger,
    rescind_test_plugin,
    rescind_test_temporal,
)

__all__ = [
    "TEMPORAL_VARIABLE",
    "VARIABLE",
    "CheckSaga",
    "CheckTool",
    "rescind_check_saga",
    "rescind_check_tool",
    "rescind_test_ledger",
    "rescind_test_plugin",
    "rescind_test_temporal",
]


class CheckTool(Protocol):
    """The type of the `rescind_check_tool` fixture: `check_tool`, bound to a ledger."""

    def __call__[RequestT: Request, ToolResultT: Result](
        self,
        tool: Tool[RequestT, ToolResultT],
        request: RequestT | Callable[[], RequestT],
        world: World,
        *,
        case: str = "",
        data_converter: DataConverter | None = None,
    ) -> Awaitable[Certificate]:
        """Run every conformance check on a tool."""
        ...


class CheckSaga(Protocol):
    """The type of the `rescind_check_saga` fixture: `check_saga`, bound to a Temporal server."""

    def __call__(
        self, workflow: type, make_input: Callable[[], Any], world: World | Callable[..., Any], **options: Any
    ) -> Awaitable[SagaCheck]:
        """Run a workflow with faults injected at each step. Takes the options of `check_saga`."""
        ...
