"""Which steps a reconciliation retries, and its payloads for very many steps or a very long name."""

from pydantic_core import to_json

from rescind._core.protocol._cases import UnresolvedReason
from rescind._core.protocol._operator_input import Action
from rescind._core.protocol._payloads import MAX_PAYLOAD_BYTES, UNKNOWN_TOOL_UNDO_SPEC
from rescind._core.protocol._system_workflows import ReconciliationProgress
from rescind._core.reconciliation._payloads import ReconciliationStatus, UnresolvedStep, parse_operator_action


def list_scheduled(*, is_reopened: bool = False, **status: bool) -> set[str]:
    undo = UNKNOWN_TOOL_UNDO_SPEC.model_copy(update={"compensate": "refund"})
    common = {
        "step": "a#1",
        "seq": (1,),
        "tool": "a",
        "summary": "",
        "since": 0,
        "known": "",
        "reversal": undo,
    }
    steps = [
        UnresolvedStep(
            **common,
            state=how if how == "in_doubt" else "stuck",
            how=how,
            has_lookup=True,
            is_reopened=is_reopened,
        )
        for how in UnresolvedReason
    ]
    listed = ReconciliationStatus(state="unwinding", epoch=0, steps=steps, **status)
    return {step.how for step in listed.steps if listed.is_scheduled(step)}


def test_only_causes_that_can_pass_are_retried_and_never_after_a_reopen() -> None:
    assert list_scheduled(spares_reopened=True) == {"failed", "in_doubt", "untried"}
    assert list_scheduled(spares_reopened=True, is_reopened=True) == set()


def test_listing_in_a_history_of_0_5_0_still_schedules_a_reopened_step() -> None:
    assert "reopened" in list_scheduled()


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
