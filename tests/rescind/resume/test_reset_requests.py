"""What the worker, the preview and the alert do with a reset plan. `closed_runs.py` explains the notation."""

from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest
from temporalio.exceptions import ApplicationError
from temporalio.testing import ActivityEnvironment

from rescind._core.protocol._operator_input import Identity
from rescind._core.resume import _unfinished
from rescind._core.resume import _workflow as worker
from rescind._operator import _resume as operator
from tests.rescind.resume.closed_runs import SAGA, Records, Run

LEDGER_ID = f"shop/{SAGA}"
FAILED_LABEL = "... *Label:failed | ^Label/ask | Label/look | unwind |; Label failed"
OTHER_SAGA = "... k~Van | k~seal | terminate"


@pytest.fixture
def serve(monkeypatch):
    """Return a function that makes some runs the ones that the worker and the operator find."""

    def serve(*lines: str) -> Records:
        records = Records.of(*lines)
        records.record_resume, records.workflow_service = AsyncMock(return_value=True), AsyncMock()
        records.execute_workflow = lambda _workflow, params, **_options: ask_worker(params)
        for module in (worker, operator, _unfinished):
            monkeypatch.setattr(module, "ForwardSagas", lambda _ledger: records)
        for module in (worker, _unfinished):
            monkeypatch.setattr(module, "get_client", lambda: records)
        monkeypatch.setattr(worker, "identify_author", AsyncMock(return_value=Identity(name="anna")))
        return records

    return serve


async def ask_worker(params: worker.ResumeSagaInput):
    runtime = SimpleNamespace(ledger=None, ledger_saga_id="shop/{}".format)
    return await ActivityEnvironment().run(worker.create_resume_activity(runtime), params)


async def preview(records: Records, only: str | None = None) -> operator.ResumePreview:
    ledger = SimpleNamespace(
        show=AsyncMock(return_value=None),
        outline=AsyncMock(return_value=SimpleNamespace(state="open", pivot="Pay#1")),
    )
    return await operator.preview_resume(SimpleNamespace(client=records), ledger, LEDGER_ID, only)


@pytest.mark.parametrize(
    ("lines", "only", "mark", "awaited"),
    [
        pytest.param([FAILED_LABEL], None, "*", [], id="one saga"),
        pytest.param([FAILED_LABEL], "Label#1", "^", [], id="one of a tool's sagas"),
        pytest.param(
            [FAILED_LABEL, "reset(run-1) | Pay:KeyReused |"], None, "*", [], id="after a failed reset"
        ),
        pytest.param(
            ["... Label:failed | Label/ask | Card | *; Label failed"], None, "*", ["Label#1"], id="in a wait"
        ),
    ],
)
async def test_worker_records_and_makes_the_previewed_reset(serve, lines, only, mark, awaited):
    records, point = serve(*lines), Run(lines[0]).marks[mark]
    [action] = (await preview(records, only)).actions
    assert (records.record_resume.mock_calls, records.workflow_service.mock_calls) == ([], [])

    await ask_worker(action.subject)
    assert records.record_resume.call_args.args == (LEDGER_ID, [*records.histories][-1], point, awaited)
    [reset] = records.workflow_service.reset_workflow_execution.call_args_list
    [request] = reset.args
    assert (request.workflow_execution.workflow_id, request.workflow_execution.run_id) == ("order", "run-1")
    assert (request.workflow_task_finish_event_id, reset.kwargs) == (point, {"retry": False})


@pytest.mark.parametrize(
    ("previewed", "found", "is_recorded"),
    [
        pytest.param(OTHER_SAGA, OTHER_SAGA, True, id="the plan has an obstacle"),
        pytest.param("... Van |", "... Van |; Van undone", True, id="the saga has changed"),
        pytest.param(FAILED_LABEL, FAILED_LABEL, False, id="the ledger refuses"),
    ],
)
async def test_worker_refuses_a_reset(serve, previewed, found, is_recorded):
    records = serve(found)
    records.record_resume.return_value = is_recorded
    with pytest.raises(ApplicationError) as raised:
        await ask_worker(worker.ResumeSagaInput(saga=SAGA, plan=await Records.of(previewed).plan()))
    assert (raised.value.type, records.workflow_service.mock_calls) == ("NotTaken", [])


@pytest.mark.parametrize(
    "line",
    [OTHER_SAGA, *(f"... Van |; Van {progress}" for progress in ("held", "running", "in_doubt", "stuck"))],
)
async def test_preview_offers_no_reset_past_an_obstacle_or_an_unsettled_step(serve, line):
    shown = await preview(serve(line))
    assert (shown.actions, "rescind keep" in shown.refusal) == ([], True)


@pytest.mark.parametrize(
    ("line", "subjects"),
    [
        pytest.param(FAILED_LABEL, [], id="an ordinary failure"),
        pytest.param("... terminate", ["anna"], id="a termination"),
        pytest.param("... Label:failed |; Label rejected", ["Label#1"], id="a rejected step"),
        pytest.param("... cheque |", ["cheque"], id="a repeated call"),
        pytest.param("... Card:open", ["Card#1"], id="a recomputed step"),
        pytest.param("... Van |; Van undone", ["Van#1"], id="a warning"),
    ],
)
async def test_preview_shows_each_reason_to_look_at_the_saga(serve, line, subjects):
    shown = await preview(serve(line))
    for subject, concern in zip(subjects, shown.concerns, strict=True):
        assert subject in concern
        assert concern in shown.lines


@pytest.mark.parametrize(("line", "can_resume"), [("... terminate", True), (OTHER_SAGA, False)])
async def test_alert_names_who_stopped_the_saga_and_advises_resume_only_if_it_works(serve, line, can_resume):
    serve(line)
    runtime = SimpleNamespace(ledger=AsyncMock(outline=AsyncMock(return_value=None)))
    saga = SimpleNamespace(id=LEDGER_ID, pivot="Pay#1", error=None)
    finding, may_change = await _unfinished.describe_unfinished_saga(runtime, saga)
    assert ("anna" in finding.what, "rescind resume" in finding.to_do, may_change) == (
        True,
        can_resume,
        False,
    )
