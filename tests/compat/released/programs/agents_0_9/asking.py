from datetime import timedelta

from langgraph.checkpoint.memory import InMemorySaver
from langgraph.types import Command
from temporalio import workflow
from temporalio.langgraph import graph

from model_limits import MAX_TURNS
from rescind import Saga
from rescind.agents.langgraph import get_outcome


@workflow.defn
class Assistant:
    def __init__(self) -> None:
        self.question: str | None = None
        self.reply = ""

    @workflow.run
    async def run(self, goal: str) -> str:
        app = graph("orders").compile(checkpointer=InMemorySaver())
        config = {"configurable": {"thread_id": "order"}, "recursion_limit": 2 * MAX_TURNS}
        async with Saga(read_only_calls=["ask_user"]) as saga:
            state = await app.ainvoke({"messages": [("user", goal)]}, config)
            while questions := state.get("__interrupt__"):
                answers = {question.id: await self.ask(question.value) for question in questions}
                state = await app.ainvoke(Command(resume=answers), config)
            outcome = get_outcome(state)
            outcome.require_success()
            await saga.commit(final=True)
        return outcome.summary

    async def ask(self, question: str) -> str:
        self.question = question
        await workflow.wait_condition(lambda: self.question is None, timeout=timedelta(hours=1))
        return self.reply

    @workflow.query
    def get_question(self) -> str | None:
        return self.question

    @workflow.signal
    def answer(self, question: str, reply: str) -> None:
        if question == self.question:  # ignore a repeated or late answer
            self.question, self.reply = None, reply
