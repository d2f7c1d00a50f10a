"""Stops a model's tool call that depends on a failure, whether it comes through an adapter or as a plain activity.

A model asks for a booking and its confirmation in one response, so the email must not be sent if the booking fails.
A model that reads "timed out" wires the money again, so nothing may be written once a step is in doubt.
The workflow's own calls are never stopped, because its code has seen the failure.

`Saga.step` uses this module in four stages:

1. `ModelCall.find` tells whether a model makes the call. An adapter of `rescind.agents` says so through context
   variables. Without an adapter, a framework's module on the call stack shows it.
2. `ModelCall.watch` notes in the call's `ModelResponse` that a reversible call is running, or has failed.
3. `ModelCall.admit` makes an irreversible call wait for the response's reversible calls, and rejects it if one failed.
   A *message* waits too. It is a call to a tool with `stands_if`, such as an email, which an undo can only correct.
4. `ModelCall.reject_repeat` asks the model once whether it means a call that equals one of the saga's steps.
   `ModelCall.reject_masks` does so for a call that has a placeholder which masking has shown to it.

The calls that one tool function of the application makes are an exception to the third rule, because that function sees
each result before its next call. `ModelCall._is_unseen` decides this.

These decisions choose commands. Recognizing another framework or stopping another call therefore needs a `Patch`.
"""

import asyncio
import functools
import importlib
import inspect
import itertools
import re
from collections.abc import Awaitable, Callable, Generator
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from dataclasses import dataclass, field, replace
from typing import Any, ClassVar
from weakref import WeakKeyDictionary, ref

from pydantic import BaseModel, JsonValue
from temporalio import workflow

from rescind._core.compat._argument_rules import ArgumentRules
from rescind._core.contract._errors import SagaRefused
from rescind._core.contract._serialization import dump_request
from rescind._core.contract._tool import AnyTool
from rescind._core.contract._tool_names import format_tool_name
from rescind._core.protocol._states import RecordState
from rescind._core.saga._agent_frameworks import model_request_counts
from rescind._core.saga._cancellation import is_workflow_cancelled
from rescind._core.saga._given_masks import find_given_masks
from rescind._core.saga._model_writes import RefusedRepeat, fill_defaults, record_refusal
from rescind._core.saga._patches import Patch
from rescind._core.saga._state import SagaContext

# An application needs no adapter to give a framework its activities, and then only the stack shows who calls. The name
# of the group that matches a module on the stack becomes `ModelCall.kind`.
_TOOL_MODULE_PATTERN = re.compile(
    # These are `activity_as_tool`, which makes one call. With `needs_text`, an error would end the agent's run, so a
    # skipped call returns its reason as text. With `shows_errors`, the framework shows the error to the model.
    r"(?P<needs_text>temporalio\.(contrib\.)?(openai_agents|google_adk(_agents)?)\.workflow)"
    r"|(?P<shows_errors>temporalio\.strands_agents\.\w+_tool)"
    # These run a function of the application, which may make several calls and handle their errors.
    r"|(?P<function>agents\.tool|strands\.tools\.(decorator|tools)"
    r"|(google\.adk\.tools|langchain_core\.tools|pydantic_ai\.toolsets)\..+)"
)

_moments = itertools.count()
"""Orders responses and refusals. Workflows share it, so only the order of two values is the same on replay."""

FunctionWrites = list[tuple[AnyTool, JsonValue]]

function_writes = ContextVar[FunctionWrites | None]("rescind_function_writes", default=None)
"""Set by an adapter around a tool function, to collect the tools and requests that it is not free to repeat."""

given_arguments = ContextVar[tuple[JsonValue, str]]("rescind_given_arguments", default=(None, ""))
"""The arguments that the model gave, and their text.

An adapter sets them around an `activity_as_tool` that drops unknown fields, and reads `42.00` as 42.
"""


@dataclass(eq=False)
class ModelResponse:
    """The reversible calls that a model asked for at once, without seeing each other's results.

    Attributes:
        source: Set by an adapter, which knows the response that its calls belong to.
        number: Without an adapter, the saga's number of model requests, or 0 if they are not recognized.
        running: The calls that have begun and not ended.
        delegations: The sub-agents and savepoints that its calls have begun and not ended.
        failed: The calls that have failed, each with its name and the saga's number of model requests at that time.
        order: Held by an adapter's call while it waits for the delegations, so that later calls do not overtake it.
        begun: A value of `_moments`. The model cannot have read of anything that happened later.
    """

    source: ClassVar = ContextVar[Callable[[], "ModelResponse"] | None]("rescind_response", default=None)

    number: int = 0
    running: list[ModelCall] = field(default_factory=list["ModelCall"])
    delegations: list[ModelCall] = field(default_factory=list["ModelCall"])
    failed: dict[ModelCall, tuple[str, int]] = field(default_factory=dict["ModelCall", tuple[str, int]])
    order: asyncio.Lock = field(default_factory=asyncio.Lock)
    begun: int = field(default_factory=lambda: next(_moments))

    @staticmethod
    def count(context: SagaContext) -> int:
        """Return the saga's number of recognized model requests."""
        return model_request_counts.get(context, 0)


@dataclass(eq=False)
class ToolFunction:
    """One run of an application's tool function. Unlike the stack, an adapter's context reaches the function's tasks.

    Attributes:
        source: Set by an adapter. It returns None outside a tool function, for example in a run's hooks.
        package: The framework's top-level package.
        context: The saga in which the function began. It is the workflow code of any saga that it opens itself.
        task: The task in which the adapter reported it.
        ended_at: The saga's number of model requests when the function ended, or None.
    """

    source: ClassVar = ContextVar[Callable[[], "ToolFunction | None"]](
        "rescind_tool_function", default=lambda: None
    )

    package: str
    context: SagaContext
    task: asyncio.Task[Any] | None = field(default_factory=asyncio.current_task)
    ended_at: int | None = None

    @classmethod
    def find(cls, context: SagaContext) -> ToolFunction | None:
        """Return the tool function that the current task belongs to, or None. This may write a marker.

        A task that outlives its function still belongs to it until the saga's next model request.
        """
        found = cls.source.get()()
        if found is None or found.context is not context:
            return None
        if found.ended_at not in (None, ModelResponse.count(context)):
            return None
        return found if Patch.TOOL_TASKS.is_active_for(context.key) else None

    def end(self) -> None:
        """Note that the function has returned or raised."""
        self.ended_at = ModelResponse.count(self.context)


_latest_responses = WeakKeyDictionary[SagaContext, ModelResponse]()
"""Each saga's current response, for the calls whose adapter does not supply one."""

_current_call = ContextVar["ModelCall | None"]("rescind_model_call", default=None)
"""Set by `ModelCall.run` while it runs a step."""

_calling_tasks = ContextVar[frozenset[object]]("rescind_calling_tasks", default=frozenset())
"""The `function_task` of each call that this task has passed to `AgentCalls`. A new task inherits its creator's."""


@dataclass(eq=False)
class ModelCall:
    """One call that a model asked for.

    Attributes:
        response: The response that it belongs to.
        kind: How the call was recognized. It is "needs_text" or "shows_errors" for a framework's `activity_as_tool`
            (see `_TOOL_MODULE_PATTERN`), and "function" if a tool function of the application makes it directly. It is
            None for a call that came through an adapter of `rescind.agents`, for example through its `AgentCalls`.
        function_task: The task of the application's tool function that makes it.
        requests: The saga's number of model requests when it began. An earlier failure belongs to another response.
        function: The tool function that makes it, if an adapter has reported that function.
        earlier_tasks: If a tool function passes the call to `AgentCalls`, the calling task, and those of its ancestors
            that had made such a call before they created it.
        is_in_new_task: Whether it is made by a task that the tool function has started. Such a task may call a deferred
            tool directly.
        is_skipped: Whether it was not run because of its arguments, or because another call of the response failed.
        is_permanent: Whether the model chose a request that matches `stands_if`, which makes the call irreversible.
        is_message: Whether its tool has `stands_if`, so that it waits for the response's other reversible calls.
        is_own_code: Whether the application's tool function chose its request, so that it is compared with no step.
        is_planned: Whether it belongs to no agent's run, because a plan, an MCP client or the commit makes it.
    """

    response: ModelResponse
    kind: str | None = None
    function_task: ref[Any] | None = None
    requests: int = 0
    function: ToolFunction | None = None
    earlier_tasks: frozenset[object] = frozenset()
    is_in_new_task: bool = False
    is_skipped: bool = False
    is_permanent: bool = False
    is_message: bool = False
    is_own_code: bool = False
    is_planned: bool = False

    @classmethod
    def from_adapter(cls, context: SagaContext, *, knows_response: bool) -> ModelCall:
        """Return a call that `AgentCalls` has received, possibly from a tool function of the application.

        With `knows_response`, the adapter knows the response that has the call, so no tool function is looked for.
        """
        found = None if knows_response else cls.find(context)
        if found is None:
            return cls(_get_response(context, number=0))
        _calling_tasks.set(_calling_tasks.get() | {found.function_task})
        return replace(found, kind=None, earlier_tasks=_calling_tasks.get())

    @classmethod
    def in_latest_response(cls, context: SagaContext) -> ModelCall:
        """Return a call that an adapter has seen in its framework, and that is not itself a step."""
        requests = ModelResponse.count(context)
        return cls(_get_response(context, requests), requests=requests)

    @classmethod
    def find(cls, context: SagaContext) -> ModelCall | None:
        """Return the model's call that the current task makes, or None if the call is the workflow's own.

        This reads the call stack, so call it in the caller's task, and use `run` to carry the result into another
        task. It may write a marker.
        """
        if call := _current_call.get():
            return call
        task = asyncio.current_task()
        function = ToolFunction.find(context)
        kind, package = _find_tool_kind(task) or (None, None)
        is_in_new_task = kind is None and function is not None and task is not function.task
        if function and package in (None, function.package):
            kind = "function"
        elif kind is None:  # neither an adapter nor the stack shows a tool
            return None
        elif kind == "function" and task is context.progress.task:
            return None  # a tool function that opens a saga of its own is that saga's workflow code
        else:
            # The stack decides. If a function runs another framework's agent, that agent's tools do not see each
            # other's results, so they do not count as calls of the function.
            function = None
        requests = ModelResponse.count(context)
        function_task = ref(task) if kind == "function" else None
        return cls(
            response=_get_response(context, requests),
            kind=kind,
            function_task=function_task,
            requests=requests,
            function=function,
            is_in_new_task=is_in_new_task,
            is_own_code=kind == "function",
        )

    @staticmethod
    def reject_in_doubt(context: SagaContext, name: str) -> None:
        """Raise `SagaRefused` for a model's write if a step's outcome is unknown, so that the saga cannot commit."""
        steps = [
            each.step
            for each in context.steps.records
            if each.state is RecordState.IN_DOUBT and not each.running
        ]
        if steps and name not in context.options.read_only_calls and Patch.STOP_WRITES_IN_DOUBT.is_active():
            raise SagaRefused(
                f"{format_tool_name(name)} was not run, because the outcome of {steps[0]} is unknown. Make no further "
                "changes: the saga cannot commit, and an operator will check that step"
            )

    def note_request(self, context: SagaContext, tool: AnyTool, request: object) -> None:
        """Set `is_permanent` and `is_message`. A request that a tool function builds is never permanent."""
        if tool.stands_if and self.kind != "function" and isinstance(request, BaseModel):
            with suppress(ValueError):  # the step is rejected as not serializable
                stands = tool.stands(request) or tool.stands(dump_request(request))
                self.is_permanent = stands and Patch.APPROVE_PERMANENT_CALLS.is_active_for(context.key)
        if tool.stands_if and not self.is_planned:
            self.is_message = Patch.HOLD_MESSAGES.is_active_for(context.key)

    def require_valid_arguments(self, context: SagaContext, tool: AnyTool, request: BaseModel) -> None:
        """Raise `SagaRefused` if an activity would misread a value from `activity_as_tool`, or ignore a field."""
        if self.kind not in ("needs_text", "shows_errors"):
            return
        # Workers without agents never load this layer.
        parsing = importlib.import_module("rescind.parsing._typed_input")
        rules = ArgumentRules(context.key)
        problems = ""
        with suppress(ValueError):  # the step is rejected as not serializable
            problems = parsing.explain_refused_arguments(
                tool.request_type, dump_request(request), rules.allow_exemptions
            )
        if problems and rules.are_enforced():
            self.is_skipped = True
            raise SagaRefused(f"Invalid arguments; nothing was done: {problems}")
        # With "shows_errors", the framework passes the model's values on as they are.
        given, text = (dict(request), "") if self.kind == "shows_errors" else given_arguments.get()
        fields = importlib.import_module("rescind.parsing._ignored_fields")
        problems = fields.explain_ignored_fields(tool.request_type, given)
        if text and not problems:
            problems = parsing.explain_refused_arguments(tool.request_type, given, text=text)
        if record_refusal("arguments", is_refused=bool(problems)):
            self.is_skipped = True
            raise SagaRefused(f"Invalid arguments; nothing was done: {problems}")

    def reject_masks(self, context: SagaContext, tool: AnyTool, request: JsonValue) -> None:
        """Raise `SagaRefused` for a write that has a placeholder in place of a value, unless the model insists."""
        masks = [] if self.is_planned else find_given_masks(request)
        subject = f"{tool.name} with a mask"  # insisting on a mask must not also confirm a repeat
        is_refused = bool(masks) and not self._use_refusal(context, subject, request)
        if record_refusal("mask", is_refused=is_refused):
            self._note_refusal(context, subject, request, name=format_tool_name(tool.name))
            raise SagaRefused(
                f"{format_tool_name(tool.name)} was not run, because {' and '.join(masks) or 'a part of it'} stands "
                "for a value that is hidden from you. Only if you mean to write that very text, call it again, and it "
                "will run"
            )

    def reject_repeat(self, context: SagaContext, tool: AnyTool, request: JsonValue) -> None:
        """Raise `SagaRefused` for a call that equals a step, unless the model has been told so and insists.

        Two coffees, or a mode that is set back, look like a slip that pays twice. Only the model knows which it is.
        """
        if self.is_own_code and not tool.allow_repeats and (writes := function_writes.get()) is not None:
            writes.append((tool, request))
        if self.is_own_code or self.is_planned or not Patch.CHECK_MODEL_WRITES.is_active_for(context.key):
            return
        request = fill_defaults(tool, request)
        step = (
            None
            if tool.allow_repeats
            else context.model_writes.find_equal_step(context.steps.records, tool, request)
        )
        self.reject_unconfirmed_repeat(context, tool.name, request, step)

    def reject_unconfirmed_repeat(
        self, context: SagaContext, tool: str, request: JsonValue, step: str | None
    ) -> None:
        """Raise `SagaRefused` if an equal call has made `step`, unless the model has read such a refusal."""
        is_meant = self._use_refusal(context, tool, request)
        if not record_refusal("repeat", is_refused=step is not None and not is_meant):
            return
        name = format_tool_name(tool)
        self._note_refusal(context, tool, request, name=name)
        raise SagaRefused(
            f"{name} was not run, because {step or 'an earlier step'} has already made the same call. Only if you need "
            "it once more, such as for a second item or to set a value back, call it again, and it will run"
        )

    def _note_refusal(self, context: SagaContext, subject: str, request: JsonValue, *, name: str) -> None:
        self.is_skipped = True
        self.note_failure(context, name)
        refusal = RefusedRepeat(subject, request, next(_moments), ModelResponse.count(context))
        context.model_writes.refused_repeats.append(refusal)

    def _use_refusal(self, context: SagaContext, tool: str, request: JsonValue) -> bool:
        """Use up one refusal of an equal call that preceded this call's response, and return whether there was one."""
        refusals = context.model_writes.refused_repeats
        for refusal in refusals:
            is_later = self.response.begun > refusal.moment or self.requests > refusal.requests
            if is_later and (refusal.tool, refusal.request) == (tool, request):
                refusals.remove(refusal)
                return True
        return False

    async def run(self, step: Awaitable[Any]) -> Any:
        """Run a step as this call, although its task's stack does not show the framework."""
        _current_call.set(self)
        try:
            return await step
        except SagaRefused as error:
            if self.is_skipped and self.kind == "needs_text":
                return error.message
            raise
        finally:
            _current_call.set(None)

    @contextmanager
    def watch(self, context: SagaContext, tool: AnyTool) -> Generator[None]:
        """Count a reversible call as running while the `with` block runs, and as failed if that block raises."""
        if tool.read_only or not tool.is_reversible:
            yield
            return
        self.response.running.append(self)
        try:
            yield
        except BaseException:
            self.note_failure(context, format_tool_name(tool.name))
            raise
        finally:
            self.response.running.remove(self)

    def note_failure(self, context: SagaContext, name: str) -> None:
        """Record that this call has failed, which stops the response's irreversible calls."""
        self.response.failed[self] = name, ModelResponse.count(context)

    def begin_delegation(self) -> None:
        """Count a sub-agent or savepoint as one reversible call."""
        self.response.delegations.append(self)

    def end_delegation(self, context: SagaContext, *, has_failed: bool) -> None:
        """Let the calls continue that wait for the sub-agent or savepoint."""
        self.response.delegations.remove(self)
        if has_failed:
            self.note_failure(context, "a delegated task")

    @staticmethod
    def has_timed_out(context: SagaContext, deadline: float) -> bool:
        """Return whether a sub-agent was cancelled by its tool's timeout, which only the parent's model sees.

        Any other cancellation reaches the workflow's code, which decides. In a cache eviction, the patch raises.
        """
        is_late = workflow.time() >= deadline and not is_workflow_cancelled()
        return is_late and Patch.STOP_AFTER_TIMEOUT.is_active_for(context.key)

    async def wait_for_delegations(self) -> None:
        """Wait for the response's sub-agents. The caller must not hold a lock that their calls need."""
        # A savepoint of this call's own tool function may be waiting for this call, so waiting for it could deadlock.
        await workflow.wait_condition(
            lambda: all(self._shares_function(each) or each.is_detached for each in self.response.delegations)
        )

    async def admit(self, context: SagaContext, tool: AnyTool) -> None:
        """Raise `SagaRefused` unless the call may become a step. No approver has been asked yet."""
        if self.kind and not self.is_in_new_task:
            context.extension.reject_if_deferred(tool.name)
        is_held = self.is_permanent or self.is_message
        if is_held or (not tool.is_reversible and Patch.SKIP_AFTER_FAILED_CALL.is_active()):
            if self.kind:  # a call through an adapter has already waited for the delegations
                await self.wait_for_delegations()
            await self.require_other_calls(context, tool)
        self.reject_in_doubt(context, tool.name)

    async def require_other_calls(self, context: SagaContext, tool: AnyTool) -> None:
        """Wait for the response's reversible calls, and raise `SagaRefused` if one has failed."""
        # A condition is checked once no task can run, so the calls that come later in the response have begun by then.
        await workflow.wait_condition(lambda: not any(map(self._must_await, self.response.running)))
        self.reject_in_doubt(context, tool.name)
        failed = [
            name
            for call, (name, requests_at_failure) in self.response.failed.items()
            if requests_at_failure >= self.requests and self._is_unseen(call)
        ]
        if failed:
            self.is_skipped = True
            raise SagaRefused(
                f"{format_tool_name(tool.name)} was not run, because {failed[0]} failed in the same "
                "response. Read that result, and call it again if it is still wanted"
            )

    @property
    def is_detached(self) -> bool:
        """Whether the call's task has outlived the tool function that started it.

        No other call waits for such a call, because it may depend on them. For example, it may await a payment whose
        link another call has yet to send.
        """
        return self.is_in_new_task and self.function is not None and self.function.ended_at is not None

    def _must_await(self, other: ModelCall) -> bool:
        """Return whether this irreversible call has to wait for a running call of its response."""
        # Permanent calls and messages are among the running ones, and must not wait for themselves or each other.
        if all(each.is_permanent or each.is_message for each in (self, other)):
            return False
        return self._is_unseen(other) and not other.is_detached

    def _is_unseen(self, other: ModelCall) -> bool:
        """Return whether this call was chosen without a chance to see the other call's outcome.

        That is true unless one tool function makes both calls. Such a function may find a hotel sold out, book another
        and send the confirmation. Without an adapter, a function is identified by its task.
        """
        if self.function:
            return not self._shares_function(other)
        return self.function_task is None or self.function_task != other.function_task

    def _shares_function(self, other: ModelCall) -> bool:
        """Return whether both calls belong to the own sequence of one tool function that an adapter has reported."""
        if self.function is None or self.function is not other.function:
            return False
        if self.kind or other.kind:
            return True
        # The function has passed both to `AgentCalls`. Calls that it passes together, from sibling tasks, are a model's
        # response and not its own sequence.
        return other.function_task in self.earlier_tasks


def is_in_tool_function(context: SagaContext) -> bool:
    """Return whether a model of this saga has called the current code. Unlike `ModelCall.find`, it writes no marker."""
    task = asyncio.current_task()
    function = ToolFunction.source.get()()
    if function and function.context is context:
        return function.ended_at is None
    return task is not context.progress.task and _find_tool_kind(task) is not None


def _find_tool_kind(task: asyncio.Task[Any] | None) -> tuple[str | None, str] | None:
    """Return the kind and package of the innermost framework tool on the current task's stack, or None."""
    root = getattr(task.get_coro(), "cr_frame", None) if task else None
    frame = inspect.currentframe()
    end = root.f_back if root else None  # the frames above the task's coroutine are the worker's own
    while frame is not end and frame:
        if found := _classify_module(frame.f_globals.get("__name__")):
            return found
        frame = frame.f_back
    return None


@functools.cache
def _classify_module(name: str | None) -> tuple[str | None, str] | None:
    match = _TOOL_MODULE_PATTERN.fullmatch(name or "")
    return (match.lastgroup, match[0].partition(".")[0]) if match else None


def _get_response(context: SagaContext, number: int) -> ModelResponse:
    """Return the response that a new call belongs to. `number` counts the saga's recognized model requests."""
    if source := ModelResponse.source.get():
        return source()
    latest = _latest_responses.get(context)
    if latest is None or not _is_same_response(latest, number):
        latest = _latest_responses[context] = ModelResponse(number)
    return latest


def _is_same_response(latest: ModelResponse, number: int) -> bool:
    if latest.number != number:
        return False
    if number:
        return True
    # Without recognized model requests, only calls that overlap in time are known to belong together. So a failure
    # stops no further calls once nothing is running.
    return bool(latest.running) or not latest.failed
