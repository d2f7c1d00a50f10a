"""The built-in agent loop: request tool calls from a model, run them, and send back the results."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from datetime import timedelta

from pydantic import ValidationError
from pydantic_core import to_json
from temporalio import workflow
from temporalio.common import RetryPolicy

from rescind.agents import _payloads, _tool_calls
from rescind.contract._catalogue import AnyTool
from rescind.protocol._activity_spec import choose_heartbeat_timeout, truncate_summary
from rescind.protocol._formatting import escape_control_characters, escape_markdown
from rescind.saga._interceptor import get_worker_catalogue
from rescind.saga._saga import Saga

_MAX_CONVERSATION_BYTES = 400_000
"""Every request carries the whole conversation, and a workflow history is limited to 50 MB."""


_MAX_IDLE_TURNS = 3
"""Consecutive responses without a tool call."""


_SCHEDULE_TO_START_TIMEOUT = timedelta(seconds=20)
"""Applies to a separate task queue, whose worker has the API key and may have exited."""


_MODEL_RETRY_POLICY = RetryPolicy(initial_interval=timedelta(seconds=1), maximum_attempts=5)
"""Covers brief outages and rate limits."""


_FINISH_FUNCTION = _tool_calls.define_builtin_function(
    "finish",
    "Commit all of your steps and stop. Call this on its own, once results confirm that the goal is reached.",
    summary="What was done, in one or two sentences.",
)


_NOT_FINISHED_MESSAGE = (
    "You have not finished: review the other calls' results, then call `finish` on its own."
)


@workflow.defn(name=_payloads.RUN_AGENT_WORKFLOW, failure_exception_types=[ValidationError])
class RunAgent:
    """A workflow that runs an LLM agent in a saga, and commits only if the model calls `finish`."""

    @workflow.run
    async def run(self, order: _payloads.RunAgentInput) -> _payloads.AgentDone:
        """Run the agent until it finishes or gives up.

        Raises:
            ApplicationError: With type `AgentRefused` if the worker lacks a named tool. No step was started.
            SagaUndone: The model gave up, was unavailable or reached a limit, and every step was undone.
            UndoIncomplete: Some effects may remain. The report lists them.
        """
        tools = _resolve_tools(order)
        async with Saga(
            approved=order.pre_approved, approval_within=order.approval_within, reference=order.goal
        ) as saga:
            limits = _tool_calls.Limits(calls=order.calls, max_rollbacks=order.returns)
            result = await _AgentLoop(
                order, _tool_calls.AgentCalls(saga, tools, limits=limits)
            ).run_until_finished()
            await saga.commit()
        return result


def _resolve_tools(params: _payloads.RunAgentInput) -> list[AnyTool]:
    known = {tool.name: tool for tool in get_worker_catalogue()}
    if missing := sorted({*params.tools, *params.pre_approved} - known.keys()):
        problem = f"this worker has no tool {', '.join(missing)}"
        raise _payloads.agent_config_error(problem, "Use tools from its catalogue")
    return [known[name] for name in dict.fromkeys(params.tools)]


class _AgentLoop:
    def __init__(self, params: _payloads.RunAgentInput, calls: _tool_calls.AgentCalls) -> None:
        self._params, self._calls = params, calls
        self._functions = [*calls.functions, _FINISH_FUNCTION]
        self._turns: list[_payloads.ConversationTurn] = []
        self._size = self._idle_turns = 0

    async def run_until_finished(self) -> _payloads.AgentDone:
        """Alternate model requests and tool calls until the model finishes."""
        for number in range(1, self._params.requests + 1):
            response = await self._request_turn(number)
            self._update_ui_details(number, response)
            if (summary := _get_finish_summary(response.calls)) is not None:
                return _payloads.AgentDone(words=summary, requests=number)
            results = await self._run_tool_calls(response.calls)
            self._append_turn(_payloads.ConversationTurn(said=response.said, heard=results))
        raise _tool_calls.GivenUp(f"it did not finish within {self._params.requests} model requests")

    async def _request_turn(self, number: int) -> _payloads.ModelTurnResult:
        params = self._params
        timeout = timedelta(seconds=params.patience + 10)
        response: _payloads.ModelTurnResult = await workflow.execute_activity(
            _payloads.MODEL_TURN_ACTIVITY,
            _payloads.ModelTurnInput(
                goal=params.goal,
                model=params.model,
                functions=self._functions,
                turns=self._turns,
                patience=params.patience,
            ),
            result_type=_payloads.ModelTurnResult,
            activity_id=f"think-{number}",
            task_queue=params.task_queue,
            summary=truncate_summary(f"request the next action from {params.model}, turn {number}"),
            start_to_close_timeout=timeout,
            schedule_to_start_timeout=_SCHEDULE_TO_START_TIMEOUT if params.task_queue else None,
            heartbeat_timeout=choose_heartbeat_timeout(timeout),
            retry_policy=_MODEL_RETRY_POLICY,
        )
        return response

    async def _run_tool_calls(
        self, calls: Sequence[_payloads.ModelToolCall]
    ) -> list[_payloads.ToolCallResult]:
        if not calls:
            self._idle_turns += 1
            if self._idle_turns == _MAX_IDLE_TURNS:
                raise _tool_calls.GivenUp(f"it made no tool call in {_MAX_IDLE_TURNS} consecutive responses")
            reminder = "Nothing was called. Call `finish` if the goal is reached, or `give_up`."
            return [_payloads.ToolCallResult(words=reminder)]
        self._idle_turns = 0
        tool_calls = (
            (call.function, call.arguments) for call in calls if call.function != _FINISH_FUNCTION.name
        )
        outputs = iter(await self._calls.call_all(tool_calls))
        return [
            _payloads.ToolCallResult(
                call=call.call,
                function=call.function,
                words=_NOT_FINISHED_MESSAGE if call.function == _FINISH_FUNCTION.name else next(outputs),
            )
            for call in calls
        ]

    def _append_turn(self, turn: _payloads.ConversationTurn) -> None:
        self._turns.append(turn)
        self._size += len(to_json(turn))
        if self._size > _MAX_CONVERSATION_BYTES:
            raise _tool_calls.GivenUp(f"the conversation has more than {_MAX_CONVERSATION_BYTES} bytes")

    def _update_ui_details(self, number: int, response: _payloads.ModelTurnResult) -> None:
        """Show the current turn in the Web UI, above the step table."""
        names = ", ".join(call.function for call in response.calls[:10]) or "nothing"
        called = escape_markdown(escape_control_characters(names))
        lines = [f"Goal: {escape_markdown(self._params.goal)}", f"Turn {number} calls {called}."]
        if response.words:
            lines.append(f"Model message: {escape_markdown(escape_control_characters(response.words[:500]))}")
        workflow.set_current_details("\n\n".join(lines))


def _get_finish_summary(calls: Sequence[_payloads.ModelToolCall]) -> str | None:
    if len(calls) != 1 or calls[0].function != _FINISH_FUNCTION.name:
        return None
    with suppress(_tool_calls.CallFailed):
        return str(_tool_calls.parse_call_arguments(calls[0].arguments).get("summary") or "It is done.")
    return "It is done."
