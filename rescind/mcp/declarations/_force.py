"""Restores the state from before a change although it was edited later, if that edit can be kept elsewhere."""

from dataclasses import dataclass

from pydantic import JsonValue

from rescind.evidence import Conflict, Unproven
from rescind.mcp.declarations._actions import ActionRunner, ErrorResponse, PreparedAction
from rescind.mcp.declarations._expressions import EvaluationError, Scope, is_truthy
from rescind.mcp.declarations._models import BeforeImage


@dataclass(frozen=True)
class ForcedUndo:
    """The undo actions of a change, prepared for a state that the change did not leave.

    Attributes:
        replaced: That state. The caller saves it before `run`.
    """

    replaced: dict[str, JsonValue]
    _runner: ActionRunner
    _image: BeforeImage
    _scope: Scope
    _actions: list[PreparedAction]

    async def run(self) -> None:
        """Run the actions. The change's compensation then finds nothing left to do.

        Raises:
            Conflict: The state is no longer `replaced`, or the request now names other resources. Nothing was changed.
            Unproven: The earlier state is not back.
        """
        runner = self._runner
        is_unchanged = runner.digest_state(await runner.read_state(self._scope)) == runner.digest_state(
            self.replaced
        )
        if not (is_unchanged and await _has_same_resources(runner, self._image, self._scope)):
            raise Conflict("the resource is still being edited")
        for action in self._actions:
            await runner.perform(action)
        if runner.digest_state(await runner.read_state(self._scope)) != self._image.digests:
            raise Unproven("the earlier state was not restored")


async def plan_forced_undo(
    runner: ActionRunner, image: BeforeImage, scope: Scope, state: dict[str, JsonValue]
) -> ForcedUndo | None:
    """Return the undo for `state`, or None unless the declaration shows that `state` holds all that it replaces.

    It shows that if it could bring `state` back: `require` accepts it as a before-image, and the undo is built from its
    values. The undo of a move, for example, is the same for any content. A command can change more than is read.
    """
    if runner.is_state_searched:
        return None
    scope = {**scope, "after": state}
    reverse = {**scope, "before": image.once | state, "after": image.state}
    try:
        if all(value is None for value in state.values()):
            # An undo that is only declared for an existing resource replaces nothing here.
            actions = _prepare_undo(runner, scope) or _prepare_undo(runner, {**scope, "after": image.state})
            is_kept = _uses_earlier_values(runner, reverse, actions)
        else:
            actions = _prepare_undo(runner, scope)
            is_kept = all(
                is_truthy(runner.fill(requirement.that, reverse)) for requirement in runner.rule.require
            ) and _prepare_undo(runner, reverse) not in ([], actions)
    except EvaluationError:
        return None
    if not (is_kept and actions) or any(action.command for action in actions):
        return None
    if not await _has_same_resources(runner, image, scope):
        return None
    return ForcedUndo(state, runner, image, scope, actions)


def _uses_earlier_values(runner: ActionRunner, absent: Scope, actions: list[PreparedAction]) -> bool:
    """Return whether the undo would be another one without them. If not, it needs the resource that is gone."""
    try:
        return _prepare_undo(runner, absent) != actions
    except EvaluationError:
        return True


async def _has_same_resources(runner: ActionRunner, image: BeforeImage, scope: Scope) -> bool:
    """Resolve the request again. A file that has become a link would pass the undo on to the link's target."""
    try:
        return (await runner.take_image(scope)).resources == image.resources
    except ErrorResponse, EvaluationError:
        return False


def _prepare_undo(runner: ActionRunner, scope: Scope) -> list[PreparedAction]:
    """Return nothing if an action leaves residue, which the compensation would not know of."""
    enabled = [action for action in runner.rule.undo if runner.is_enabled(action, scope)]
    if any(action.residue for action in enabled):
        return []
    return [runner.prepare(action, scope) for action in enabled]
