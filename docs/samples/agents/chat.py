"""A chat in which each turn, which is one user message and the agent's work on it, has its own saga.

Start the workflow with `args=[0, []]`, which are the turn count and an empty transcript. Send each message with the
`say` Update.
"""

import asyncio

from pydantic_ai.durable_exec.temporal import PydanticAIWorkflow
from pydantic_ai.messages import ModelRequest, ModelResponse, TextPart
from temporalio import workflow

from assistant import LIMITS, agent
from rescind import SagaUndone, UndoIncomplete
from rescind.agents import ChatTurn
from rescind.agents.pydantic_ai import SagaToolset

with workflow.unsafe.imports_passed_through():
    from toolbox import TOOLS


@workflow.defn
class Chat(PydanticAIWorkflow):
    __pydantic_ai_agents__ = [agent]

    @workflow.init
    def __init__(self, turn: int, transcript: list[tuple[str, str]]) -> None:
        self.turn, self.transcript, self.lock = turn, transcript, asyncio.Lock()

    @workflow.run
    async def run(self, turn: int, transcript: list[tuple[str, str]]) -> None:
        await workflow.wait_condition(lambda: self.turn >= turn + 20 and workflow.all_handlers_finished())
        workflow.continue_as_new(args=[self.turn, self.transcript])

    @workflow.update
    async def say(self, message: str) -> str:
        async with self.lock:
            self.turn += 1
            try:
                reply = await self.run_turn(message)
            except (SagaUndone, UndoIncomplete) as error:
                reply = error.message  # the model's answer, or what was undone and what remains
            self.transcript = [*self.transcript[-9:], (message, reply)]
            return reply

    async def run_turn(self, message: str) -> str:
        history = []
        for earlier, reply in self.transcript:
            history += [ModelRequest.user_text_prompt(earlier), ModelResponse([TextPart(reply)])]
        async with ChatTurn(self.turn) as saga:
            toolsets = [SagaToolset(saga, TOOLS)]
            result = await agent.run(message, message_history=history, toolsets=toolsets, usage_limits=LIMITS)
            result.output.require_success()
            await saga.commit()
        return result.output.summary
