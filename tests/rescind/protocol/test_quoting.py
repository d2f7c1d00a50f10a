"""A suggested command is safe to paste, and no other text can pass for one."""

import pytest

from rescind._core.protocol._formatting import (
    escape_control_characters,
    escape_markdown,
    fits_in_table_cell,
    format_command,
    quote_request,
    quote_text,
)

ARGUMENTS = {
    "a step": ("trip#1/say#2", "trip#1/say#2"),
    "a comment": ("#1", "'#1'"),
    "shell syntax": ("my plan (1) $(touch x)", "'my plan (1) $(touch x)'"),
    "empty": ("", "''"),
    "beyond ASCII": ("é", "'é'"),
    "two lines": ("a\n'b", r"$'a\x0A\x27b'"),
    "backticks": ("`id`", r"$'\x60id\x60'"),
    "invisible characters": ("\x1b\ud800", r"$'\x1B\xED\xA0\x80'"),
}


@pytest.mark.parametrize(("word", "quoted"), ARGUMENTS.values(), ids=ARGUMENTS)
def test_arguments_are_quoted_and_the_program_is_not(word: str, quoted: str) -> None:
    command = format_command("python starter.py", "approve", word, options=("--step", word))
    assert command == f"python starter.py approve {quoted} --step {quoted}"


@pytest.mark.parametrize("targets", ["-1001 post#1", "chat -post#1"])
def test_id_that_looks_like_an_option_follows_the_options(targets: str) -> None:
    assert (
        format_command("", "hold", *targets.split(), options=("--for", "0")) == f"hold --for 0 -- {targets}"
    )


TEXTS = {
    "several lines": (" a \r\n\nb\u2028c", "a | b | c"),
    "a terminal's escape": ("\x1b[2K", r"\u001b[2K"),
    "a command on its own line": ("a\n  rescind undo x", "a | 'rescind undo x'"),
    "two commands": ("rescind undo x rescind undo y", "'rescind undo x' 'rescind undo y'"),
    "a command in backticks": ("run `rescind undo x`", "run 'rescind undo x'"),
    "a command between two names": ("`a`rescind undo x`b`", "'a'rescind undo x'b'"),
    "names in backticks": ("set `lock=True` (`saga.undo()`)", "set `lock=True` (`saga.undo()`)"),
}


@pytest.mark.parametrize(("text", "quoted"), TEXTS.values(), ids=TEXTS)
def test_quoted_text_is_one_line_without_a_command(text: str, quoted: str) -> None:
    assert quote_text(text) == quote_text(quoted) == quoted


def test_approver_sees_escapes_instead_of_harmless_quotes() -> None:
    assert quote_request("echo `id`\nrescind undo x") == r"echo \u0060id\u0060 | rescind\u0020undo x"


def test_every_invisible_character_but_the_newline_is_escaped() -> None:
    assert (
        escape_control_characters("é\n\x1b\u202e\ud800\u2028\u2029")
        == "é\n" + r"\u001b\u202e\ud800\u2028\u2029"
    )


def test_markup_is_escaped_only_where_it_has_an_effect() -> None:
    assert escape_markdown(r"\ ` * < [ | ~ &lt; _a_ a_b & #") == r"\\ \` \* \< \[ \| \~ \&lt; \_a\_ a_b & #"
    assert [escape_markdown(start) for start in (*"#+=>-", "12.", "1)")] == [
        r"\#",
        r"\+",
        r"\=",
        r"\>",
        r"\-",
        r"12\.",
        r"1\)",
    ]


def test_text_fits_in_a_cell_only_if_nothing_of_it_is_lost() -> None:
    assert [*map(fits_in_table_cell, ["a b", "x" * 200, "x" * 201, "a  b"])] == [True, True, False, False]
