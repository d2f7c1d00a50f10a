"""The command, as anybody runs it."""

import os
import re
import subprocess
import sys

import pytest

from benchmarks.undo.__main__ import main
from benchmarks.undo.scenarios import Fault
from benchmarks.undo.scoring import Verdict
from benchmarks.undo.steps import load_capabilities


@pytest.mark.parametrize(
    ("arguments", "why"),
    [
        (["--only", "with_nothing"], "No module named 'with_nothing'. Nothing was run."),
        (["--only", "benchmarks.undo.scoring"], "benchmarks.undo.scoring has no class Saga"),
        (["--tasks", "/nowhere"], "/nowhere has no tasks"),
    ],
)
def test_invalid_arguments_exit_with_code_2_and_reason(arguments, why, monkeypatch, capsys):
    """It is refused before a server is started."""
    monkeypatch.setattr(sys, "argv", ["undo", *arguments])
    with pytest.raises(SystemExit, match="2"):
        main()
    assert why in capsys.readouterr().err


def test_short_run_reports_wrong_verdicts_only_for_control():
    """Rescind gets every fault right, and the control shows that the faults do harm."""
    command = [
        sys.executable,
        "-m",
        "benchmarks.undo",
        "--short",
        "--show",
        "--only",
        "rescind_undoable",
        "control",
    ]
    environment = os.environ | {"UNDO_CALL_TIMEOUT": "5"}
    run = subprocess.run(command, env=environment, capture_output=True, text=True, timeout=300, check=True)
    wrong = [line.split(": ") for line in run.stdout.splitlines() if ": wrong: " in line]
    assert {title for title, *_ in wrong} == {"Control"}, run.stdout
    harmful = {fault.partition(" (step")[0] for _, _, fault, *_ in wrong}
    assert harmful >= {Fault.LATE, Fault.UNDO_FAILS, Fault.KILLED_KEYLESS, Fault.TERMINATED_RESTARTED}, (
        run.stdout
    )


@pytest.mark.trial
def test_lost_undo_response_is_verified_or_alerts_without_undoes_remainder():
    """The command lists wrong and avoidable verdicts, and only alerts are allowed. A lookup avoids a stuck step."""
    command = [sys.executable, "-m", "benchmarks.undo", "--show", "--only", "rescind_no_repeat"]
    run = subprocess.run([*command, "--faults", "UNDO_LOST"], capture_output=True, text=True, check=True)
    listed = {verdict for verdict in Verdict if f"): {verdict}: " in run.stdout}
    assert listed == {Verdict.UNVERIFIED_ALERTED, Verdict.ESCALATED_NEEDLESSLY}, run.stdout
    blind = {where.replace("/", "_") for where, offer in load_capabilities().items() if not offer.has_lookup}
    stuck = set(re.findall(rf"\): {Verdict.ESCALATED_NEEDLESSLY}: step \d+: (\w+)#", run.stdout))
    assert stuck
    assert stuck <= blind, run.stdout
