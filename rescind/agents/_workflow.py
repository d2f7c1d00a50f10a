"""The workflow in which a model works towards a goal: it sees what came of a step, and decides on the next."""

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
"""Bytes of a conversation at most: each question has all of it, and a workflow's history holds 50 MB."""


_SILENT = 3
"""Answers in a row at most that call for nothing."""


_TAKEN_UP = timedelta(seconds=20)
"""Until then somebody has to take a question up, where the key is with somebody who may have left."""


_RETRIES = RetryPolicy(initial_interval=timedelta(seconds=1), maximum_attempts=5)
"""For an endpoint that is away or busy for a moment."""


_FINISH = own_function(
    "finish",
    "End, and let everything stand that you did. Call it alone, when the goal is reached and you have seen it.",
    summary="What was done, in one or two sentences.",
)


_NOT_FINISHED = "You have not finished: call this alone, when you have seen what came of everything else."


@workflow.defn(name=RUN_AGENT, failure_exception_types=[ValidationError])
class RunAgent:
    """Everything that a model does for a goal, or nothing: it stands only if the model has said that it is done."""

    @workflow.run
    async def run(self, order: AgentOrder) -> AgentDone:
        """Let the model work.

        Raises:
            ApplicationError: Of type `AgentRefused`: it names a tool that this worker does not have. Nothing was begun.
            SagaUndone: The model gave up, could not be asked or reached a limit, and every step was undone.
            UndoIncomplete: Something stands or may stand; the report says what.
        """
        tools = _tools(order)
        async with Saga(
            approved=order.pre_approved, approval_within=order.approval_within, reference=order.goal
        ) as saga:
            limits = Limits(calls=order.calls, returns=order.returns)
            done = await _Conversation(order, AgentCalls(saga, tools, limits=limits)).end()
            await saga.commit()
        return done


def _tools(order: AgentOrder) -> list[AnyTool]:
    known = {tool.name: tool for tool in catalogue_here()}
    if missing := sorted({*order.tools, *order.pre_approved} - known.keys()):
        raise refused(f"this worker has no tool {', '.join(missing)}", "Name some of its catalogue")
    return [known[name] for name in dict.fromkeys(order.tools)]


class _Conversation:
    def __init__(self, order: AgentOrder, calls: AgentCalls) -> None:
        self._order, self._calls = order, calls
        self._functions = [*calls.functions, _FINISH]
        self._turns: list[Turn] = []
        self._size = self._silent = 0

    async def end(self) -> AgentDone:
        """Ask and do, until the model says that it is done."""
        for number in range(1, self._order.requests + 1):
            thought = await self._think(number)
            self._show(number, thought)
            if (words := _finished(thought.calls)) is not None:
                return AgentDone(words=words, requests=number)
            self._keep(Turn(said=thought.said, heard=await self._answers(thought.calls)))
        raise GivenUp(f"it was asked {self._order.requests} times, and has not finished")

    async def _think(self, number: int) -> Thought:
        order = self._order
        limit = timedelta(seconds=order.patience + 10)
        thought: Thought = await workflow.execute_activity(
            THINK,
            Thinking(
                goal=order.goal,
                model=order.model,
                functions=self._functions,
                turns=self._turns,
                patience=order.patience,
            ),
            result_type=Thought,
            activity_id=f"think-{number}",
            task_queue=order.task_queue,
            summary=short(f"ask {order.model} what to do next, question {number}"),
            start_to_close_timeout=limit,
            schedule_to_start_timeout=_TAKEN_UP if order.task_queue else None,
            heartbeat_timeout=heartbeat_timeout(limit),
            retry_policy=_RETRIES,
        )
        return thought

    async def _answers(self, calls: Sequence[Called]) -> list[Heard]:
        if not calls:
            self._silent += 1
            if self._silent == _SILENT:
                raise GivenUp(f"it has called for nothing {_SILENT} times")
            return [Heard(words="Nothing was called. Call `finish` if the goal is reached, or `give_up`.")]
        self._silent = 0
        done = ((each.function, each.arguments) for each in calls if each.function != _FINISH.name)
        heard = iter(await self._calls.heard_of_all(done))
        return [
            Heard(
                call=each.call,
                function=each.function,
                words=_NOT_FINISHED if each.function == _FINISH.name else next(heard),
            )
            for each in calls
        ]

    def _keep(self, turn: Turn) -> None:
        self._turns.append(turn)
        self._size += len(to_json(turn))
        if self._size > _LONGEST:
            raise GivenUp(f"the conversation has more than {_LONGEST} bytes")

    def _show(self, number: int, thought: Thought) -> None:
        """Say in the Web UI what the model does now; the table of steps stands below it."""
        wanted = ", ".join(each.function for each in thought.calls[:10]) or "nothing"
        lines = [
            f"Goal: {in_markdown(self._order.goal)}",
            f"Answer {number} calls for {in_markdown(visible(wanted))}.",
        ]
        if thought.words:
            lines.append(f"It says: {in_markdown(visible(thought.words[:500]))}")
        workflow.set_current_details("\n\n".join(lines))


def _finished(calls: Sequence[Called]) -> str | None:
    """The model's last words; None where it goes on, also where it calls for more beside its end."""
    if len(calls) != 1 or calls[0].function != _FINISH.name:
        return None
    with suppress(CallFailed):
        return str(as_data(calls[0].arguments).get("summary") or "It is done.")
    return "It is done."
