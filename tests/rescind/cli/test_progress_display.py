"""The progress of a saga shows each change once, in a pipe and on a terminal."""

import io
from datetime import UTC, datetime, timedelta
from typing import Any

import pytest
from rich.console import Console

from rescind import Outcome, RecordState, SagaReport, StepReport
from rescind._core.reports._waits import Wait, WaitKind, WaitState
from rescind.cli._watch import NOTHING_DELAYED, SagaProgress, _IdleCheck, open_progress_display


class Terminal(io.StringIO):
    """Output that claims to be a terminal."""

    def isatty(self) -> bool:
        return True


def build_step(state: str, step: str = "pay#1", **fields: Any) -> StepReport:
    return StepReport(**{"summary": "a=1 b=2", **fields}, step=step, tool="pay", state=RecordState(state))


def build_progress(*steps: StepReport, saga: str = "order/1", **fields: Any) -> SagaProgress:
    return SagaProgress(SagaReport(saga=saga, outcome=Outcome.RUNNING, steps=steps), picked_up=True, **fields)


def show(*polls: SagaProgress, file: io.StringIO | None = None, **options: Any) -> list[str]:
    file = file or io.StringIO()
    console = Console(file=file, **{"_environ": {}, "width": 200, "height": 10, **options})
    with open_progress_display(console) as display:
        for progress in polls:
            display.show(progress)
    return file.getvalue().splitlines()


@pytest.mark.parametrize("state", list(RecordState))
def test_other_wording_of_the_same_state_is_not_printed(state: RecordState) -> None:
    wordings = [{}, {"summary": "b=2 a=1"}, {"error": "timed out"}, {"error": "ReadTimeout: timed out"}, {}]
    assert len(show(*(build_progress(build_step(state, **wording)) for wording in wordings))) == 1


@pytest.mark.parametrize(
    ("polled", "printed"),
    [
        ("intended applied intended applied", "intended applied"),
        ("applied intended absent", "applied absent"),
        ("applied undone intended applied", "applied undone intended applied"),
        ("undoing stuck undoing stuck", "undoing stuck undoing stuck"),
    ],
)
def test_state_is_printed_again_only_after_a_real_change(polled: str, printed: str) -> None:
    lines = show(*(build_progress(build_step(state)) for state in polled.split()))
    assert [line.split()[2] for line in lines] == printed.split()


def test_step_of_the_next_saga_is_printed() -> None:
    later = (build_progress(build_step(state), saga="order/2") for state in ("intended", "applied"))
    assert len(show(build_progress(build_step("applied")), *later)) == 3


def test_equal_step_is_printed_once_for_each_key() -> None:
    sagas = ("order/1~may", "order/1", "order/1~may", "order/1~june")
    assert len(show(*(build_progress(build_step("applied"), saga=saga) for saga in sagas))) == 2


def test_request_is_printed_once_although_the_history_lacks_it() -> None:
    plain = build_progress(build_step("intended"))
    first, second = (build_progress(build_step("intended"), remarks={"pay#1": f"{n} of 2"}) for n in (0, 1))
    lines = show(plain, first, plain, first, second, plain)
    assert [line.partition("(")[2] for line in lines] == ["", "0 of 2)", "1 of 2)"]


@pytest.mark.parametrize(
    ("states", "fields", "notes"),
    [
        ("applied applied applied", {}, 1),
        ("intended applied undoing", {}, 0),
        ("applied applied", {"stall_reason": "no worker"}, 0),
        ("intended intended", {"remarks": {"pay#1": "approve it"}}, 0),
    ],
)
async def test_idle_saga_is_explained_once_if_nothing_else_explains_it(
    states: str, fields: dict[str, Any], notes: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("rescind.cli._watch._IDLE_SECONDS", 0)
    idle = _IdleCheck()
    polls = [await idle.add_note(build_progress(build_step(state), **fields)) for state in states.split()]
    assert show(*polls).count(NOTHING_DELAYED) == notes


def test_attempt_is_printed_once_unless_it_lacks_a_worker() -> None:
    def wait(state: WaitState, attempts: int, **fields: Any) -> SagaProgress:
        work = Wait(kind=WaitKind.CALL, state=state, workflow_id="order", attempts=attempts, **fields)
        return build_progress(waits=[work])

    later = datetime.now(UTC) + timedelta(hours=1)
    lines = show(
        wait(WaitState.BACKING_OFF, 1, next_attempt=later),
        wait(WaitState.QUEUED, 1, queued_since=later),
        wait(WaitState.RUNNING, 1),
        wait(WaitState.BACKING_OFF, 2, next_attempt=later),
        wait(WaitState.QUEUED, 2, queued_since=later - timedelta(hours=2)),
    )
    is_advice = [line.startswith(" ") for line in lines]
    assert is_advice == [False, True, False, False, True]
    assert ["free worker" in line for line in lines] == [False, False, False, True, False]


@pytest.mark.parametrize(
    ("file", "variables"), [(io.StringIO, {"FORCE_COLOR": "1"}), (Terminal, {"TERM": "dumb"})]
)
def test_output_that_cannot_be_redrawn_gets_lines(file: type[io.StringIO], variables: dict[str, str]) -> None:
    progress = build_progress(build_step("applied"))
    assert ["pay#1" in line for line in show(progress, progress, file=file(), _environ=variables)] == [True]


def test_table_taller_than_the_terminal_is_not_left_above_the_report() -> None:
    progress = build_progress(*(build_step("applied", f"pay#{number}") for number in range(1, 31)))
    output = "".join(show(progress, file=Terminal()))
    assert (output.count("pay#1 "), output.count("pay#30")) == (1, 0)
