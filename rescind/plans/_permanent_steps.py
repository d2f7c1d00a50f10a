"""A request that matches `stands_if` counts as approved only if a person wrote it.

For example, a model's email with `on_undo="leave"` waits for approval, and the same email in a plan file does not.

The step itself records that a model chose its request. A plan passes through files and users' programs between
`propose` and `ExecutePlan`, so a memo or an option would be lost on the way, and the model would have approved its own
step.
"""

from collections.abc import Iterable, Sequence

from pydantic import BaseModel

from rescind._core.approvals._decisions import approvals_for, count_approvers
from rescind._core.contract._tool import AnyTool
from rescind._core.saga._model_calls import ModelCall, ModelResponse
from rescind._core.saga._saga import Saga, get_saga_context
from rescind.plans._plan import Arguments, Plan, Step


def mark_model_steps(plan: Plan, tools: Iterable[AnyTool], pending: Sequence[Step] = ()) -> Plan:
    """Set `by_model` on the steps that may make a permanent call to `tools`.

    A replan's step is not marked if it only copies a person's `pending` call.
    """
    by_name = {tool.name: tool for tool in tools}
    written = [
        (name, arguments) for step in pending if not step.by_model for _, name, arguments in step.tries()
    ]

    def mark(step: Step) -> Step:
        by_model = any(
            name in by_name and _may_stand(by_name[name], arguments) and (name, arguments) not in written
            for _, name, arguments in step.tries()
        )
        return step.model_copy(update={"by_model": by_model})

    return plan.model_copy(update={"steps": [*map(mark, plan.steps)]})


def count_step_approvers(step: Step, tool: AnyTool, arguments: Arguments) -> int:
    """Return the number of approvers that one of a step's calls may need."""
    return (
        count_approvers(tool)
        if step.by_model and _may_stand(tool, arguments)
        else approvals_for(tool, arguments)
    )


def _may_stand(tool: AnyTool, arguments: Arguments) -> bool:
    """Allow for a default, for an expression, and for a request model that trims the value or changes its case."""
    if not tool.stands_if:
        return False
    name, permanent = tool.stands_if
    field = tool.request_type.model_fields[name]
    value = arguments.get(str(field.validation_alias), arguments.get(name, field.default))
    text = getattr(value, "value", value)  # a default can be an enum's member
    return text.strip().lower() == permanent.lower() if isinstance(text, str) else text is not None


async def run_model_step(saga: Saga, tool: AnyTool, request: BaseModel, name: str | None = None) -> BaseModel:
    """Run a step whose request a model chose, in a plan or through MCP."""
    call = ModelCall(ModelResponse(), is_planned=True)
    call.note_request(get_saga_context(saga), tool, request)
    step = saga.step(tool, request, name=name)
    result: BaseModel = await (call.run(step) if call.is_permanent else step)
    return result
