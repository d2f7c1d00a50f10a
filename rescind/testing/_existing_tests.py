"""Lets tests that were written before a workflow had a saga run unchanged. See the fixture `rescind_test_plugin`."""

from __future__ import annotations

import functools
import logging
import os
from collections.abc import Callable, Generator, Mapping, Sequence
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import replace
from typing import Any, cast
from unittest import mock

from pydantic_core import to_jsonable_python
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
from rescind._core.adapters import _declaration
from rescind._core.adapters._declaration import UndoableDeclaration
from rescind._core.adapters._detection import (
    CompletedCall,
    is_name,
    list_returned_ids,
    may_call_idempotency_key,
)
from rescind._core.adapters._step_kind import get_step_kind
from rescind._core.adapters._undoable import UNDOABLE_ACTIVITIES
from rescind._core.contract._tool import AnyTool, ToolOptions
from rescind._core.ledger._values import resource_scope
from rescind._core.plugin import _housekeeping, _plugin
from rescind._core.worker._application_calls import WrapperInterceptor
from rescind._temporal_compat import get_activity_name
from rescind.evidence import Evidence, Refused
from rescind.evidence._classification import MockEvidence
from rescind.testing.saga._interceptor import FaultInterceptor


@contextmanager
def add_plugin_everywhere(ledger: str) -> Generator[None]:
    """During the block, give the plugin to each client that connects and each replayer, unless it has its own.

    `WorkflowEnvironment` also uses `Client.connect`. A client built from another's `config()` shares its plugin.
    """
    connect, init_replayer = cast("Any", Client.connect).__func__, Replayer.__init__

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
        mock.patch.dict(os.environ, RESCIND_LEDGER_DSN=ledger),
        # A test that breaks its fake provider also breaks the lookup, and will not repair it.
        mock.patch.object(TIMINGS, "lookup_retry_seconds", TIMINGS.brief_lookup_retry_seconds),
        _drop_logs(["_warn_if_no_alert_channel"], _plugin.__name__),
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
        with _drop_logs(["_keep_registered"], _declaration.__name__):  # a mock needs no lookup here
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
    tool = declared.build_tool(bound)
    if not declared.is_replaced_in(bound):
        return tool
    options: dict[str, Any] = {**declared.options}
    # A mocked lookup decides for itself, and `undo_if_unsure` asks for the compensation after an error.
    if not (tool.lookup or tool.undo_if_unsure):
        options.pop("proves", None)
        options["classify_error"] = _classify_mock_error
    return _ignore_fixed_ids(replace(declared, options=cast("ToolOptions", options)), bound)


def _ignore_fixed_ids(declared: UndoableDeclaration, bound: Mapping[str, Callable[..., Any]]) -> AnyTool:
    """Build a mock's tool, whose calls share an effect only where the provider would have returned one ID too.

    Two charges that both return `pay_123` are two payments, but two calls that add `ada` to a group are one membership.
    """
    is_keyed = declared.lookup_by_key or any(
        map(may_call_idempotency_key, filter(None, (declared.do, declared.lookup)))
    )
    if effect_id := declared.options.get("effect_id"):

        def identify(args: Any, result: Any) -> object:
            found, arguments = effect_id(args, result), to_jsonable_python(vars(args), fallback=str)
            with suppress(Exception):  # the function may need the result
                if found is None or is_name(str(found), arguments) or found == effect_id(args, None):
                    return found
            return None if is_keyed or not declared.idempotent else (found, arguments)

        declared = replace(declared, options=declared.options | {"effect_id": identify})
    tool = declared.build_tool(bound)
    describe = (kind := get_step_kind(tool)).describe_call

    def describe_call(request: Any, result: Any) -> CompletedCall | None:
        call = None if is_keyed else describe(request, result)
        is_named = call and (
            call.is_own_undo or all(is_name(each, call.arguments) for each in list_returned_ids(call))
        )
        return call if is_named else None

    vars(kind)["describe_call"] = describe_call
    return tool


def _classify_mock_error(error: BaseException) -> Evidence:
    is_final = isinstance(error, ApplicationError) and error.non_retryable
    return MockEvidence(nothing_happened=True, try_again=not is_final)


class _TestInterceptor(Interceptor):
    def intercept_activity(self, next: ActivityInboundInterceptor) -> ActivityInboundInterceptor:  # noqa: A002  (Temporal's own parameter name)
        """See base class."""
        return _TestActivityInbound(next)


class _TestActivityInbound(WrapperInterceptor):
    can_be_late = False

    async def intercept(self, call: ExecuteActivityInput) -> Any:
        # Two tests on one server whose fakes both return "payment-1" must not share that payment, or its lock.
        resource_scope.set(os.environ.get("PYTEST_CURRENT_TEST", "").rpartition(" ")[0])
        return await self.proceed(call)
