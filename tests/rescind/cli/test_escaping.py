"""Alerts, suggested commands and links stay usable whatever text the application puts in them."""

import io
import subprocess
from datetime import UTC, datetime
from urllib.parse import unquote, urlsplit

import pytest
from rich.console import Console

from rescind._core.alerts._models import SweepFinding
from rescind._core.ledger._results import OpenGate
from rescind._core.protocol._formatting import escape_control_characters, format_command, quote_text
from rescind._core.protocol._remains import Remains
from rescind._operator._connection import format_web_ui_url
from rescind.cli._approvals import format_pending_approval
from rescind.cli._terminal import Facts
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


PLANTED = "rescind undo other --yes"
FORGERIES = [
    *(
        f"Main Street 1{end}  {PLANTED}{end}"
        for end in ("\n", "\r", "\r\n", "\x0b", "\x85", "\u2028", "\u2029")
    ),
    *(f"run `{PLANTED}`", f"```{PLANTED}```", f"`a`{PLANTED}`b`", PLANTED, f"{PLANTED} {'x' * 40} {PLANTED}"),
]


def has_command(text: str) -> bool:
    return "`rescind undo" in text or any(
        line.lstrip("- ").startswith("rescind") for line in text.splitlines()
    )


@pytest.mark.parametrize("text", ["echo `rm -r /srv`", "echo `id`", "ls\nrm -r /srv", PLANTED])
def test_approver_sees_the_exact_argument_but_no_forged_command(text: str) -> None:
    shown = {"step": "run#1", "workflow": "job", "tool": "run", "request": {"command": text}}
    now = datetime.now(UTC)
    lines = format_pending_approval(OpenGate("ns/job/run", "k", "d", shown, 1, now, now, ()), "rescind")
    *details, _approve, _reject = lines.splitlines()
    assert all(any(line.endswith(f" {each}") for line in details) for each in text.splitlines())
    assert not has_command("\n".join(details))
    assert "'rm" not in lines


@pytest.mark.parametrize("text", FORGERIES)
def test_no_field_of_an_alert_can_forge_a_command(text: str) -> None:
    step = OpenLine(step=text, summary=text, how="failed", since=0, known=text, result=text, to_do="check")
    finding = SweepFinding(key="k", what=text, world=text, to_do="check")
    fields = dict.fromkeys(("reference", "saga", "error", "failed_at", "termination"), text)
    alert = Alert(key="k", number=1, severity="high", effects=[step], closed=[text], total=1, **fields)
    for each in (alert, alert.model_copy(update={"questions": [finding], "total": 2})):
        assert (has_command(each.text), PLANTED in each.text) == (False, True)
    assert quote_text(quote_text(text)) == quote_text(text)


@pytest.mark.parametrize("text", FORGERIES)
def test_no_terminal_width_wraps_an_error_into_a_command(text: str) -> None:
    for width in range(20, 80):
        console = Console(file=(output := io.StringIO()), width=width)
        console.print(Facts(Remains(call=text, error=text).list_facts()), crop=False)
        assert not has_command(output.getvalue())


@pytest.mark.parametrize("saga", ["order-17", "it's $(id) #1", "a\nb", "`id`", "50% \x1b[2K'é\u202e", ""])
def test_shell_reads_the_printed_command_as_its_arguments(saga: str) -> None:
    command = format_command(r"printf '%s\0'", "undo", saga, options=("--step", saga))
    printed = escape_control_characters(command)
    read = subprocess.run(["bash", "-c", printed], capture_output=True, check=True).stdout
    assert read.decode().split("\0") == ["undo", saga, "--step", saga, ""]


def test_web_ui_link_keeps_the_workflow_id_in_one_segment() -> None:
    url = format_web_ui_url("http://ui.example", "default", "orders/#17?a")
    assert unquote(urlsplit(url).path.rpartition("/")[2]) == "orders/#17?a"
