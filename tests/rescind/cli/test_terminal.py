"""What reaches a terminal of the text of others."""

import io

import pytest
from rich.console import Console
from rich.table import Table

from rescind._operator._tool_names import resolve_tool_name
from rescind.cli import Stopped
from rescind.cli._terminal import DetailsTable, Text

WIPES = "all is well\x1b[2K\x9b2J\u202e"


def test_control_characters_are_escaped_in_lines_and_tables() -> None:
    """They are shown and not obeyed, in a line and in a table alike; the program's own colours stay."""
    out = io.StringIO()
    console = Console(file=out, force_terminal=True, width=200, color_system="standard")
    table = Table("what")
    table.add_row(Text(WIPES))
    console.print(Text(WIPES, "red"))
    console.print(Text("said: ").append(WIPES, "red"))
    console.print(table)
    said = out.getvalue()
    assert said.count("all is well\\u001b[2K\\u009b2J\\u202e") == 3
    assert said.startswith("\x1b[31mall is well")
    assert not any(each in said for each in ("\x1b[2K", "\x9b", "\u202e"))


@pytest.mark.parametrize("width", [80, 200])
def test_table_breaks_no_name_and_fits_the_terminal(width: int) -> None:
    table = DetailsTable("step", "state", "details")
    cells = (
        "create_customer_storage_bucket#1",
        "undone: unverified",
        "create_customer_storage_bucket name=[red]a",
    )
    table.add_row(*cells)
    Console(file=(out := io.StringIO()), width=width).print(table)
    assert all(cell in out.getvalue() for cell in cells)
    assert max(map(len, out.getvalue().splitlines())) <= width


def test_name_of_two_tools_is_rejected() -> None:
    known = ["activity.charge", "remote.charge", "remote.bank.pay", "function.getweather"]
    assert [resolve_tool_name(name, known) for name in ("remote.charge", "Bank.pay", "getWeather")] == known[
        1:
    ]
    with pytest.raises(Stopped, match=r"activity\.charge or remote\.charge"):
        resolve_tool_name("charge", known)
