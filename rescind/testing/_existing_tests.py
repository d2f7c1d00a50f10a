"""Lets tests that were written before a workflow had a saga run unchanged. See the fixture `rescind_test_plugin`."""

import dis
import functools
import inspect
import logging
import os
from collections.abc import Callable, Generator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import replace
from typing import Any, cast
from unittest import mock

from temporalio.client import Client
from temporalio.exceptions import ApplicationError
from temporalio.worker import (
    ActivityInboundInterceptor,
    ExecuteActivityInput,
    Interceptor,
    Replayer,
    WorkerConfig,
)

from rescind._core._timings import TIMINGS
from rescind._core.adapters import _binding
from rescind._core.adapters._activity_adapter import build_activity_tool
from rescind._core.adapters._bytecode import may_call_idempotency_key
from rescind._core.adapters._detection import list_returned_ids
from rescind._core.adapters._remote import REMOTE_DECLARATIONS
from rescind._core.adapters._step_kind import get_step_kind, is_remote_tool
from rescind._core.adapters._undoable import UNDOABLE_ACTIVITIES
from rescind._core.contract._tool import AnyTool, ToolOptions
from rescind._core.ledger._values import resource_scope
from rescind._core.plugin import _housekeeping, _plugin
from rescind._core.worker.lookup._fingerprints import identify_effect
from rescind._core.worker.runtime._application_calls import WrapperInterceptor
from rescind._temporal_compat import get_activity_name
from rescind.evidence import Evidence, Refused
from rescind.evidence._classification import MockEvidence
from rescind.testing._variables import set_variable
from rescind.testing.saga._interceptor import FaultInterceptor, end_wait_before_undo


@contextmanager
def add_plugin_everywhere(ledger: str) -> Generator[None]:
    """During the block, give the plugin to each client that connects and each replayer, unless it has its own.

    `WorkflowEnvironment` also uses `Client.connect`. A client built from another's `config()` shares its plugin.
    """
    connect = cast("Any", Client.connect).__func__
    init_replayer = Replayer.__init__

    def add_plugin(plugins: Sequence[Any]) -> Sequence[Any]:
        has_own = any(isinstance(plugin, _plugin.RescindPlugin) for plugin in plugins)
        return plugins if has_own else [*plugins, _TestPlugin(sweeping=None, ledger=ledger)]

    @functools.wraps(connect)
    async def connect_with_plugin(*args: Any, plugins: Sequence[Any] = (), **options: Any) -> Any:
        return await connect(*args, plugins=add_plugin(plugins), **options)

    @functools.wraps(init_replayer)
    def init_with_plugin(self: Replayer, *, plugins: Sequence[Any] = (), **options: Any) -> None:
        init_replayer(self, plugins=add_plugin(plugins), **options)

    with (
        mock.patch.object(Client, "connect", classmethod(connect_with_plugin)),
        mock.patch.object(Replayer, "__init__", init_with_plugin),
        # The application's own `RescindPlugin()` must not reach the ledger of `rescind dev` or of production.
        set_variable("RESCIND_LEDGER_DSN", ledger),
        # A test that breaks its fake provider also breaks the lookup, and will not repair it.
        mock.patch.object(TIMINGS, "lookup_retry_seconds", TIMINGS.brief_lookup_retry_seconds),
        # The time-skipping server has neither schedules nor a list of search attributes.
        _drop_logs(["search_attributes", "schedule"], _housekeeping.__name__),
    ):
        yield


@contextmanager
def _drop_logs(subjects: list[str], logger: str) -> Generator[None]:
    """Drop a logger's records that come from one of these functions, or have one of these as their first argument."""

    def should_log(record: logging.LogRecord) -> bool:
        return {record.funcName, *map(str, tuple(record.args or ())[:1])}.isdisjoint(subjects)

    with ExitStack() as stack:
        logging.getLogger(logger).addFilter(should_log)
        stack.callback(logging.getLogger(logger).removeFilter, should_log)
        yield


_REGISTERED: dict[str, Callable[..., Any]] = {}
"""The function that a worker last registered under each name. A remote step's mock runs on another worker."""


class _TestPlugin(_plugin.RescindPlugin):
    """Accepts workers that register mocks, or only the activities that their test needs."""

    def configure_worker(self, config: WorkerConfig) -> WorkerConfig:
        """See base class."""
        if not _is_check_saga(config):
            config["interceptors"] = [*config.get("interceptors", ()), _TestInterceptor()]
        return super().configure_worker(config)

    def _adapt_activities(
        self, activities: Sequence[Callable[..., Any]], config: WorkerConfig
    ) -> list[AnyTool]:
        if _is_check_saga(config):  # it must find what a production worker would do
            return super()._adapt_activities(activities, config)
        bound = {name: each for each in activities if (name := get_activity_name(each))}
        _REGISTERED.update(bound)
        with _drop_logs(["_keep_registered"], _binding.__name__):  # a mock needs no lookup here
            return [_build_tool(name, bound) for name in bound if name in UNDOABLE_ACTIVITIES]


def _is_check_saga(config: WorkerConfig) -> bool:
    return any(isinstance(each, FaultInterceptor) for each in config.get("interceptors", ()))


def _build_tool(name: str, bound: Mapping[str, Callable[..., Any]]) -> AnyTool:
    """Build a step's tool. A mock has no provider to ask, so its error is taken to mean that nothing happened."""
    declared = UNDOABLE_ACTIVITIES[name].declared

    async def refuse_undo(*_arguments: Any) -> None:
        raise Refused(f"the test's worker lacks the undo {declared.undo_name!r}; add it to `activities`")

    if declared.undo_name:  # a test of the successful path often registers no compensation
        bound = {declared.undo_name: refuse_undo, **bound}
    tool = build_activity_tool(declared, bound)
    # A mocked lookup decides for itself, and `undo_if_unsure` asks for the compensation after an error.
    if not declared.is_replaced_in(bound) or tool.lookup or tool.undo_if_unsure:
        return tool
    options = {key: value for key, value in declared.options.items() if key != "proves"}
    options["classify_error"] = _classify_mock_error
    return build_activity_tool(replace(declared, options=cast("ToolOptions", options)), bound)


def _find_mocked_declaration(tool_name: str) -> Any:
    """Return a step's declaration if a test has replaced its activity, and otherwise None."""
    local = next(
        (each.declared for each in UNDOABLE_ACTIVITIES.values() if each.tool.name == tool_name), None
    )
    declared = local or REMOTE_DECLARATIONS.get(tool_name)
    is_registered = declared and declared.name in _REGISTERED
    return declared if is_registered and (not local or local.is_replaced_in(_REGISTERED)) else None


def _names_key(tool: AnyTool, declared: Any) -> bool:
    return not is_remote_tool(tool.name) and may_call_idempotency_key(declared.do)


def _has_meaningless_id(tool: AnyTool, request: Any, result: Any, declared: Any) -> bool:
    """Return whether a mock's ID does not show that two calls share an effect, as when each charge returns `pay_123`.

    A mock that keeps state computes its IDs, so a test can still show that two sagas share a customer.
    """
    if tool.effect_id:
        if identify_effect(tool, request, result) == identify_effect(tool, request, tool.result_type()):
            return False  # the arguments name the effect
    elif _names_key(tool, declared):
        return True
    constants = _list_constants(_REGISTERED[declared.name])
    call = get_step_kind(tool).describe_call(request, result)
    returned: list[object] = [
        declared.decode_result(result.value),
        *(list_returned_ids(call) if call else ()),
    ]
    return any(
        type(each) is type(value) and each == value for each in constants for value in returned if value
    )


def _list_constants(function: Callable[..., Any]) -> list[object]:
    """Return the values that a function's code has or names, and the `return_value` of each `Mock` among them."""
    if not inspect.isfunction(code := inspect.unwrap(getattr(function, "__func__", function))):
        return [getattr(function, "return_value", None)]
    named = inspect.getclosurevars(code)
    # The number in `len(ids) + 1` is no ID.
    is_computed = any(each.opname == "BINARY_OP" for each in dis.get_instructions(code))
    literals = [each for each in code.__code__.co_consts if isinstance(each, str) or not is_computed]
    values = [*literals, *named.nonlocals.values(), *named.globals.values()]
    return [each.return_value if isinstance(each, mock.Mock) else each for each in values]


def _classify_mock_error(error: BaseException) -> Evidence:
    is_final = isinstance(error, ApplicationError) and error.non_retryable
    return MockEvidence(nothing_happened=True, try_again=not is_final)


class _TestInterceptor(Interceptor):
    def intercept_activity(self, next: ActivityInboundInterceptor) -> ActivityInboundInterceptor:  # noqa: A002  (Temporal's own parameter name)
        """See base class."""
        return _TestActivityInbound(next)


class _TestActivityInbound(WrapperInterceptor):
    can_be_late = False

    def narrow_id_scope(self, tool: AnyTool, request: Any, result: Any, /) -> str | None:
        """See base class."""
        declared = _find_mocked_declaration(tool.name)
        if not declared or not _has_meaningless_id(tool, request, result, declared):
            return ""
        # A get-or-create does return one ID for equal arguments.
        return request.model_dump_json() if tool.effect_id and not _names_key(tool, declared) else None

    async def intercept(self, call: ExecuteActivityInput) -> Any:
        # Two tests on one server whose fakes both return "payment-1" must not share that payment, or its lock.
        resource_scope.set(os.environ.get("PYTEST_CURRENT_TEST", "").rpartition(" ")[0])
        end_wait_before_undo(call)
        return await self.proceed(call)
