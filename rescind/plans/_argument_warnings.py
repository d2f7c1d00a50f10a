"""Finds a plan's arguments that a tool accepts, but that would not reach it as their author expects."""

from collections.abc import Iterator, Mapping

from pydantic import JsonValue

from rescind._core.contract._tool import AnyTool
from rescind.parsing._activity_arguments import find_empty_arguments
from rescind.parsing._ignored_fields import find_ignored_fields
from rescind.parsing._suggestions import Nearest
from rescind.plans._expressions import keep_written_values
from rescind.plans._plan import Problem, ProblemCode, Step, ValuePath, make_problem


def check_unread_arguments(steps: Mapping[int, Step], tools: Mapping[str, AnyTool]) -> Iterator[Problem]:
    """Yield a problem for each ignored field and each empty value, also in fallbacks and in an `otherwise`."""
    suggest = Nearest()
    for index, step in steps.items():
        for subpath, name, arguments in step.tries():
            if name in tools:
                written = keep_written_values(arguments)
                yield from _check_call(tools[name], written, ("steps", index, *subpath, "arguments"), suggest)


def _check_call(tool: AnyTool, arguments: JsonValue, path: ValuePath, suggest: Nearest) -> Iterator[Problem]:
    for field, known in find_ignored_fields(tool.request_type, arguments):
        name = str(field[-1])
        message = f"{name[:80]} is not a field of this object's type, so the step would ignore it"
        remedy = f"Remove it, or correct its name.{suggest(name, known)}"
        yield make_problem(ProblemCode.UNKNOWN_FIELD, (*path, *field), message, remedy)
    for field in find_empty_arguments(tool.request_type, arguments):
        message = f"{field[-1]} is empty, so the activity would receive None, which its type does not allow"
        remedy = "Provide a value, or remove the field if it has a default"
        yield make_problem(ProblemCode.BAD_ARGUMENTS, (*path, *field), message, remedy)
