"""A workflow whose LangGraph agent asks the user questions with `interrupt()`, and resumes after each answer.

Rescind's `run_graph` treats an interrupt as a failure, so this workflow calls the graph's `ainvoke` directly. Its
method `ask` shows the question in a query, and waits for the answer as a signal. After an hour without an answer, the
saga is undone.

To run the workflow, save it as `assistant.py`, and give the model the tool from `ask_user.py`. In `order_graph.py`, add
`ask_user` to the model's tools in `bind_tools(...)`, and add `**ASKING` to the arguments of `add_tools(...)`.

Follow three rules when you adapt this program:

- After the answer, LangGraph runs the node again from its start. A step in it is reused only if its arguments are the
  same, so do not take them from `uuid4()` or a clock.
- Keep `"execute_in": "workflow"` for `ask_user`, because an interrupt from an activity gets a different ID on replay.
  Any other tool in the same `ToolNode` then runs in the workflow too, and must do no I/O.
- Create the checkpointer inside the workflow, so that a replay rebuilds its contents.
"""

from datetime import timedelta

from langgraph.checkpoint.memory import InMemorySaver
from langgraph.types import Command
from temporalio import workflow
from temporalio.langgraph import graph

from model_limits import MAX_REQUESTS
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
        config = {"configurable": {"thread_id": "order"}, "recursion_limit": 2 * MAX_REQUESTS}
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
