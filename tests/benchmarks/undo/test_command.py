"""The command, as anybody runs it."""

import subprocess
import sys

import pytest

from benchmarks.undo.__main__ import main


@pytest.mark.parametrize(
    ("arguments", "why"),
    [
        (["--only", "with_nothing"], "No module named 'with_nothing'. Nothing was run."),
        (["--only", "benchmarks.undo.scoring"], "benchmarks.undo.scoring has no class Saga"),
        (["--tasks", "/nowhere"], "/nowhere has no tasks"),
    ],
)
def test_bad_input(arguments, why, monkeypatch, capsys):
    """It is refused before a server is started."""
    monkeypatch.setattr(sys, "argv", ["undo", *arguments])
    with pytest.raises(SystemExit, match="2"):
        main()
    assert why in capsys.readouterr().err


@pytest.mark.slow
def test_the_short_form():
    """Rescind leaves nothing wrong, the plain list of undos does, and the world tells them apart."""
    command = [
        sys.executable,
        "-m",
        "benchmarks.undo",
        "--short",
        "--show",
        "--only",
        "with_rescind",
        "as_most",
    ]
    run = subprocess.run(command, capture_output=True, text=True, timeout=200, check=True)
    bad = {
        line.partition(": ")[0] for line in run.stdout.splitlines() if line.count(": ") > 2 and line[0] != "|"
    }
    assert bad == {"Temporal, as most write it"}, run.stdout
