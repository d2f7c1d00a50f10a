"""The built-in agent loop: request tool calls from a model, run them, and send back the results."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from datetime import timedelta

from pydantic import ValidationError
from pydantic_core import to_json
from temporalio import workflow
from temporalio.common import RetryPolicy

from rescind.agents._messages import (
    RUN_AGENT,
    THINK,
    AgentDone,
    AgentOrder,
    Called,
    Heard,
    Thinking,
    Thought,
    Turn,
    refused,
)
from rescind.agents._tool_calls import AgentCalls, CallFailed, GivenUp, Limits, as_data, own_function
from rescind.contract._catalogue import AnyTool
from rescind.protocol._activity_spec import heartbeat_timeout, short
from rescind.protocol._formatting import in_markdown, visible
from rescind.saga._interceptor import catalogue_here
from rescind.saga._saga import Saga

_LONGEST = 400_000
"""Every request carries the whole conversation, and a workflow history is limited to 50 MB."""


_SILENT = 3
"""Consecutive responses without a tool call."""


_TAKEN_UP = timedelta(seconds=20)
"""Applies to a separate task queue, whose worker has the API key and may have exited."""


_RETRIES = RetryPolicy(initial_interval=timedelta(seconds=1), maximum_attempts=5)
"""Covers brief outages and rate limits."""


_FINISH = own_function(
    "finish",
    "Commit all of your steps and stop. Call this on its own, once results confirm that the goal is reached.",
    summary="What was done, in one or two sentences.",
)


_NOT_FINISHED = "You have not finished: review the other calls' results, then call `finish` on its own."


@workflow.defn(name=RUN_AGENT, failure_exception_types=[ValidationError])
class RunAgent:
    """A workflow that runs an LLM agent in a saga, and commits only if the model calls `finish`."""

    @workflow.run
    async def run(self, order: AgentOrder) -> AgentDone:
        """Run the agent until it finishes or gives up.

        Raises:
            ApplicationError: With type `AgentRefused` if the worker lacks a named tool. No step was started.
            SagaUndone: The model gave up, was unavailable or reached a limit, and every step was undone.
            UndoIncomplete: Some effects may remain. The report lists them.
        """
        tools = _tools(order)
        async with Saga(
            approved=order.pre_approved, approval_within=order.approval_within, reference=order.goal
        ) as saga:
            limits = Limits(calls=order.calls, max_rollbacks=order.returns)
            result = await _Conversation(order, AgentCalls(saga, tools, limits=limits)).end()
            await saga.commit()
        return result


def _tools(params: AgentOrder) -> list[AnyTool]:
    known = {tool.name: tool for tool in catalogue_here()}
    if missing := sorted({*params.tools, *params.pre_approved} - known.keys()):
        raise refused(f"this worker has no tool {', '.join(missing)}", "Use tools from its catalogue")
    return [known[name] for name in dict.fromkeys(params.tools)]


class _Conversation:
    def __init__(self, params: AgentOrder, calls: AgentCalls) -> None:
        self._order, self._calls = params, calls
        self._functions = [*calls.functions, _FINISH]
        self._turns: list[Turn] = []
        self._size = self._silent = 0

    async def end(self) -> AgentDone:
        """Alternate model requests and tool calls until the model finishes."""
        for number in range(1, self._order.requests + 1):
            response = await self._think(number)
            self._show(number, response)
            if (summary := _finished(response.calls)) is not None:
                return AgentDone(words=summary, requests=number)
            self._keep(Turn(said=response.said, heard=await self._answers(response.calls)))
        raise GivenUp(f"it did not finish within {self._order.requests} model requests")

    async def _think(self, number: int) -> Thought:
        params = self._order
        timeout = timedelta(seconds=params.patience + 10)
        response: Thought = await workflow.execute_activity(
            THINK,
            Thinking(
                goal=params.goal,
                model=params.model,
                functions=self._functions,
                turns=self._turns,
                patience=params.patience,
            ),
            result_type=Thought,
            activity_id=f"think-{number}",
            task_queue=params.task_queue,
            summary=short(f"request the next action from {params.model}, turn {number}"),
            start_to_close_timeout=timeout,
            schedule_to_start_timeout=_TAKEN_UP if params.task_queue else None,
            heartbeat_timeout=heartbeat_timeout(timeout),
            retry_policy=_RETRIES,
        )
        return response

    async def _answers(self, calls: Sequence[Called]) -> list[Heard]:
        if not calls:
            self._silent += 1
            if self._silent == _SILENT:
                raise GivenUp(f"it made no tool call in {_SILENT} consecutive responses")
            return [Heard(words="Nothing was called. Call `finish` if the goal is reached, or `give_up`.")]
        self._silent = 0
        tool_calls = ((call.function, call.arguments) for call in calls if call.function != _FINISH.name)
        outputs = iter(await self._calls.call_all(tool_calls))
        return [
            Heard(
                call=call.call,
                function=call.function,
                words=_NOT_FINISHED if call.function == _FINISH.name else next(outputs),
            )
            for call in calls
        ]

    def _keep(self, turn: Turn) -> None:
        self._turns.append(turn)
        self._size += len(to_json(turn))
        if self._size > _LONGEST:
            raise GivenUp(f"the conversation has more than {_LONGEST} bytes")

    def _show(self, number: int, response: Thought) -> None:
        """Show the current turn in the Web UI, above the step table."""
        names = ", ".join(call.function for call in response.calls[:10]) or "nothing"
        lines = [
            f"Goal: {in_markdown(self._order.goal)}",
            f"Turn {number} calls {in_markdown(visible(names))}.",
        ]
        if response.words:
            lines.append(f"Model message: {in_markdown(visible(response.words[:500]))}")
        workflow.set_current_details("\n\n".join(lines))


def _finished(calls: Sequence[Called]) -> str | None:
    """Return the model's summary if `finish` is its only call, otherwise None."""
    if len(calls) != 1 or calls[0].function != _FINISH.name:
        return None
    with suppress(CallFailed):
        return str(as_data(calls[0].arguments).get("summary") or "It is done.")
    return "It is done."
