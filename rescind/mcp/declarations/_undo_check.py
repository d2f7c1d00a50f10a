"""Builds a write's undo before the write is sent, as far as it does not depend on the outcome."""

from contextlib import suppress

from pydantic import JsonValue

from rescind.mcp.declarations._actions import ActionRunner
from rescind.mcp.declarations._commands import build_command, explain_unstartable
from rescind.mcp.declarations._expressions import EvaluationError, Scope, find_variables
from rescind.mcp.declarations._grammar import Action

_OUTCOME_VARIABLES = frozenset({"after", "result", "@"})


def explain_unbuildable_undo(runner: ActionRunner, scope: Scope) -> str | None:
    """Return why the undo could not start, whatever the call returns."""
    try:
        actions = [
            action
            for action in runner.rule.undo
            if _needs_outcome(action.when) or runner.is_enabled(action, scope)
        ]
        problems = [_check_action(runner, action, scope) for action in actions]
    except EvaluationError as error:
        return str(error)
    if runner.rule.undo and not actions:
        return "no undo action of the declaration applies"
    return next(filter(None, problems), None)


def _check_action(runner: ActionRunner, action: Action, scope: Scope) -> str | None:
    if not _needs_outcome(action.when):
        return _build_known_parts(runner, action, scope)
    with suppress(EvaluationError):  # `when` may exclude just the cases in which an expression fails
        return _build_known_parts(runner, action, scope)
    return None


def _build_known_parts(runner: ActionRunner, action: Action, scope: Scope) -> str | None:
    def fill(template: JsonValue) -> object:
        return "" if _needs_outcome(template) else runner.fill(template, scope)

    if action.run:
        return explain_unstartable(build_command(action.run, fill))
    if _needs_outcome(action.arguments):
        for template in action.arguments.values():
            fill(template)
    else:
        runner.prepare(action, scope)
    return None


def _needs_outcome(template: JsonValue) -> bool:
    return bool(find_variables(template) & _OUTCOME_VARIABLES)
