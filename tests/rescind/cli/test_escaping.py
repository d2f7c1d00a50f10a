"""Alerts, suggested commands and links stay usable whatever text the application puts in them."""

import subprocess
from datetime import UTC, datetime
from urllib.parse import unquote, urlsplit

import pytest

from rescind._core.protocol._formatting import escape_control_characters, format_command
from rescind._operator._connection import format_web_ui_url
from rescind.reconciliation import Alert, OpenLine, Severity

COLOURED = "\x1b[31mError:\x1b[0m locked\r\n- other: undo failed\u202e"


def test_alert_has_no_control_character_and_no_forged_step() -> None:
    step = OpenLine(
        step="deploy",
        summary=COLOURED,
        how="undo failed",
        since=datetime.now(UTC),
        known=COLOURED,
        to_do="retry",
    )
    alert = Alert(
        key="k", number=1, severity=Severity.HIGH, reference=COLOURED, error=COLOURED, total=1, effects=[step]
    )
    lines = alert.text.split("\n")
    assert alert.headline.isprintable()
    assert all(line.isprintable() for line in (*lines, *step.text.split("\n")))
    assert [line.partition(":")[0] for line in lines if line.startswith("- ")] == ["- deploy"]
    assert alert.effects[0].known == COLOURED


@pytest.mark.parametrize("saga", ["order-17", "it's $(id) #1", "a\nb", "50% \x1b[2K'é\u202e", ""])
def test_shell_reads_the_printed_command_as_its_arguments(saga: str) -> None:
    command = format_command(r"printf '%s\0'", "undo", saga, options=("--step", saga))
    printed = escape_control_characters(command)
    read = subprocess.run(["bash", "-c", printed], capture_output=True, check=True).stdout
    assert read.decode().split("\0") == ["undo", saga, "--step", saga, ""]


def test_id_that_looks_like_an_option_follows_the_options() -> None:
    command = format_command("rescind", "approve", "-1001", options=("--step", "post"))
    assert command == "rescind approve --step post -- -1001"


def test_web_ui_link_keeps_the_workflow_id_in_one_segment() -> None:
    url = format_web_ui_url("http://ui.example", "default", "orders/#17?a")
    assert unquote(urlsplit(url).path.rpartition("/")[2]) == "orders/#17?a"
