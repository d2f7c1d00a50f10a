"""A reconciliation of very many steps, and one of a step with a very long name."""

from pydantic_core import to_json

from rescind._core.protocol._payloads import MAX_PAYLOAD_BYTES
from rescind._core.protocol._system_workflows import ReconciliationProgress
from rescind._core.reconciliation._payloads import Action, parse_operator_action


def test_thousands_of_closed_steps() -> None:
    """What became of the last ones is carried on, and fits what Temporal carries whatever people have said."""
    progress = ReconciliationProgress()
    for number in range(2_000):
        progress.close(f"make_thing#{number}", f"resolved by anna: {'ä' * 2_000}")
    assert len(to_json(progress)) < MAX_PAYLOAD_BYTES
    assert list(progress.closed)[-1] == "make_thing#1999"


def test_step_closed_again_moves_last_with_latest_message() -> None:
    """It is one of the latest, with what was said last."""
    progress = ReconciliationProgress(closed={"a#1": "undone", "b#1": "undone"})
    progress.close("a#1", "waived by anna: keep it")
    assert list(progress.closed.items())[-1] == ("a#1", "waived by anna: keep it")


def test_operator_action_accepts_long_step_name() -> None:
    """Whatever name a saga takes for a step, a person can speak of it."""
    name = f"{'x' * 2_400}#1"
    assert parse_operator_action(Action.RETRY, {"step": name, "who": "anna"}).step == name
