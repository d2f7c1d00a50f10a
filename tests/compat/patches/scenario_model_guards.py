"""A model chooses a permanent request, makes a read that fails, or finishes without `success` after a rejected call."""

from temporalio import activity, workflow

with workflow.unsafe.imports_passed_through():
    from rescind import Call, Request, Result, Saga, Tool, undoable
    from rescind.agents import AgentCalls, RunAgentInput, run_agent_loop
    from rescind.agents._payloads import MODEL_TURN_ACTIVITY, ModelToolCall, ModelTurnInput, ModelTurnResult
    from rescind.evidence import Refused
    from tests.compat.keywords import new_keywords


@activity.defn
async def write_label(ink: str) -> str:
    return ink


@activity.defn
async def erase_label(label: str) -> None: ...


@activity.defn(name=MODEL_TURN_ACTIVITY)
async def answer_as_scripted(params: ModelTurnInput) -> ModelTurnResult:
    script = [
        ("misspelt", "{}"),
        ("finish", '{"summary": ""}'),
        ("finish", '{"summary": "", "success": true}'),
    ]
    function, arguments = script[len(params.turns)]
    return ModelTurnResult(
        said=None, words="", calls=[ModelToolCall(call="1", function=function, arguments=arguments)]
    )


class Label(Request):
    """The label to read."""


@activity.defn
async def read_label(_: Call[Label]) -> Result:
    raise Refused("there is no label")


READ_LABEL = Tool(name="label.read", description="Read the label.", forward=read_label, read_only=True)
TOOLS = [
    undoable(
        write_label,
        undo=erase_label,
        idempotent=True,
        stands_if=("ink", "permanent"),
        **new_keywords(creates=True, undo_idempotent=True),
    ),
    READ_LABEL,
]
ACTIVITIES = [answer_as_scripted]


@workflow.defn
class WritePermanentLabel:
    """The label follows a rejected call, and is not written. Release 0.8.0 wrote it."""

    @workflow.run
    async def run(self, _patch: str) -> None:
        async with Saga() as saga:
            calls = AgentCalls(saga, TOOLS)
            await calls.call_all([("misspelt", {}), (calls.functions[0].name, {"ink": "permanent"})])
            await saga.commit()


@workflow.defn
class FinishWithoutSuccess:
    """The model is asked three times. Release 0.8.0 asked twice."""

    @workflow.run
    async def run(self, _patch: str) -> None:
        async with Saga() as saga:
            await run_agent_loop(saga, RunAgentInput(goal="Label it", model="a:b", tools=[TOOLS[0].name]))
            await saga.commit()


@workflow.defn
class ReadMissingLabel:
    """The model gets the error. Release 0.8.0 failed the workflow."""

    @workflow.run
    async def run(self, _patch: str) -> None:
        async with Saga() as saga:
            await AgentCalls(saga, TOOLS).call_or_error_text("label-read", {})
            await saga.commit()


SCENARIOS = {
    "rescind-shows-failed-reads": ReadMissingLabel,
    "rescind-approves-permanent-calls": WritePermanentLabel,
    "rescind-asks-for-outcome": FinishWithoutSuccess,
}
