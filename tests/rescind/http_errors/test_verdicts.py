"""The verdict on a run in which a compensation's write failed, and an operator was alerted."""

from types import SimpleNamespace

import pytest

from rescind.testing import Fault, RunVerdict
from rescind.testing.saga._broken_undos import UndoHistory
from rescind.testing.saga._http._injector import HttpFault, HttpFaultRecord
from rescind.testing.saga._http._requests import Failure
from rescind.testing.saga._http._verdicts import judge_http_runs
from rescind.testing.saga._results import Point

UNDO = "undo of pay"


def judge(*, has_returned=True, was_resent=False, is_confirmed=False, leftovers=(), is_told=False):
    request = SimpleNamespace(endpoint="DELETE /payments")
    record = HttpFaultRecord(request, has_returned=has_returned, was_resent=was_resent)
    undos = UndoHistory()
    undos.errors = {} if is_confirmed else {UNDO: "the lookup still finds the effect"}
    injector = SimpleNamespace(http=SimpleNamespace(record=record), undos=undos)
    result = SimpleNamespace(injector=injector, undone_after_commit=False)
    point = Point(
        step=UNDO, fault=Fault.HTTP_ERROR, after="", ended="FAILED", left=(), seconds=0, found=RunVerdict.TOLD
    )
    evaluator = SimpleNamespace(
        evaluate_run=lambda _: point, leftovers=leftovers, is_reported_by_application=lambda _: is_told
    )
    planned = SimpleNamespace(fault=HttpFault(UNDO, Failure.FORBIDDEN, write=1))
    return judge_http_runs([(planned, result)], evaluator)


def test_undo_that_ignores_its_error_fails_despite_the_alert():
    findings = judge()

    assert [(point.step, point.found) for point in findings.wrong] == [(UNDO, RunVerdict.SILENT)]
    assert findings.passed == 0


@pytest.mark.parametrize(
    "options",
    [
        pytest.param({"has_returned": False}, id="raises"),
        pytest.param({"was_resent": True}, id="resends"),
        pytest.param({"is_confirmed": True}, id="confirmed by the lookup"),
        pytest.param({"leftovers": ["pay"]}, id="leftover"),
        pytest.param({"is_told": True}, id="reported by the application"),
    ],
)
def test_undo_that_handles_its_error_or_is_excused_passes(options):
    findings = judge(**options)

    assert (findings.wrong, findings.passed) == ([], 1)
