"""Splits an SQL script into statements and line comments, by PostgreSQL's lexical rules.

sqlparse and SQLGlot split some valid scripts differently from the server, which can hide a COMMIT. pglast is GPL.
"""

import re
from collections.abc import Iterator
from dataclasses import dataclass
from typing import NamedTuple

MAX_SCRIPT_CHARS = 2**21
"""Temporal's default limit for a payload, so that no request that could be stored exceeds it."""

MAX_SCRIPT_DEPTH = 10_000
"""For parentheses and for comments. PostgreSQL's own parser has a stack of this size."""

_TOKEN_PATTERN = re.compile(
    r"""
    (?P<space>[\s\ufeff]+)
  | (?P<comment>--[^\n\r]*)
  | (?P<block>/\*)
  | (?P<psql>\\[^\n\r]*)
  | (?P<placeholder>\$\{[\w:.-]+\})
  | (?P<string>[eE]'[^'\\]*(?:(?:\\.|''|'[ \t]*[\r\n]\s*')[^'\\]*)*' | '[^']*(?:''[^']*)*'
              | (?P<tag>\$(?:[A-Za-z_\x80-\U0010ffff][\w\x80-\U0010ffff]*)?\$).*?(?P=tag))
  | (?P<identifier>"[^"]*(?:""[^"]*)*")
  | (?P<unclosed>[eE]?' | " | \$(?:[A-Za-z_\x80-\U0010ffff][\w\x80-\U0010ffff]*)?\$)
  | (?P<word>[A-Za-z_\x80-\U0010ffff](?:[\w\x80-\U0010ffff]|\$(?!\{))*)
  | (?P<other>[0-9]+ | .)
    """,
    re.VERBOSE | re.DOTALL | re.ASCII,
)
_LINE_BREAK_PATTERN = re.compile(r"\r\n?|\n")
_UNSENDABLE_PATTERN = re.compile(r"[\0\ud800-\udfff]")
_COMMENT_DELIMITER_PATTERN = re.compile(r"/\*|\*/")


class ScriptError(ValueError):
    """A script is invalid or ambiguous at a line."""

    def __init__(self, line: int, problem: str) -> None:
        super().__init__(f"line {line} of the SQL: {problem}")
        self.line = line


class Token(NamedTuple):
    """A token. `kind` is a group name of the token pattern."""

    kind: str
    text: str
    line: int
    offset: int


@dataclass(frozen=True, slots=True)
class Statement:
    """A statement without its semicolon.

    Attributes:
        shape: The tokens in upper case, separated by spaces, with `?` for strings and quoted identifiers.
    """

    text: str
    line: int
    tokens: tuple[Token, ...]
    shape: str


def tokenize(text: str) -> Iterator[Token]:
    """Yield all tokens except white space and block comments.

    Raises:
        ScriptError: A quote or comment is not closed, or the text is too long, too deeply nested or not valid UTF-8.
    """
    _validate_text(text)
    offset = 0
    line = 1
    depth = 0
    while match := _TOKEN_PATTERN.match(text, offset):
        kind = str(match.lastgroup)
        if kind == "unclosed":
            raise ScriptError(line, f"the quote {match[0][:70]} is never closed. Close it")
        if match[0] in ("(", ")"):
            depth = _require_depth(depth + 1, line) if match[0] == "(" else max(0, depth - 1)
        end = _find_comment_end(text, offset, line) if kind == "block" else match.end()
        if kind not in ("space", "block"):
            yield Token(kind, match[0], line, offset)
        line += len(_LINE_BREAK_PATTERN.findall(text, offset, end))
        offset = end


def split_statements(text: str, tokens: list[Token]) -> Iterator[Statement]:
    """Group tokens of `text` into statements. Semicolons in parentheses and BEGIN ATOMIC bodies end none."""
    pending: list[Token] = []
    parentheses = 0
    in_body = False
    for token in tokens:
        if token.kind in ("comment", "psql"):
            continue
        if token.text == ";" and parentheses <= 0 and not in_body:
            yield from _build_statement(text, pending)
            pending = []
            parentheses = 0
            continue
        parentheses += (token.text == "(") - (token.text == ")")
        if pending and not parentheses:
            in_body = _is_in_function_body(pending, token, was_in_body=in_body)
        pending.append(token)
    if parentheses > 0 or in_body:
        raise ScriptError(pending[0].line, "the statement lacks a closing parenthesis or END. Complete it")
    yield from _build_statement(text, pending)


def _validate_text(text: str) -> None:
    if len(text) > MAX_SCRIPT_CHARS:
        raise ScriptError(
            1, f"the text is longer than {MAX_SCRIPT_CHARS:,} characters. Split it into several migrations"
        )
    if found := _UNSENDABLE_PATTERN.search(text):
        line = 1 + len(_LINE_BREAK_PATTERN.findall(text, 0, found.start()))
        character = "NUL" if found[0] == "\0" else "a lone surrogate"
        raise ScriptError(line, f"the text contains {character}. Save the file as UTF-8")


def _require_depth(depth: int, line: int) -> int:
    if depth > MAX_SCRIPT_DEPTH:
        raise ScriptError(line, f"the text is nested more than {MAX_SCRIPT_DEPTH:,} levels deep. Simplify it")
    return depth


def _is_in_function_body(earlier: list[Token], token: Token, *, was_in_body: bool) -> bool:
    pair = earlier[-1].text.upper(), token.text.upper()
    if was_in_body:
        return pair not in ((";", "END"), ("ATOMIC", "END"))
    return pair == ("BEGIN", "ATOMIC") and any(
        word.text.upper() in ("FUNCTION", "PROCEDURE") for word in earlier[:4]
    )


def _build_statement(text: str, tokens: list[Token]) -> Iterator[Statement]:
    if tokens:
        first = tokens[0]
        last = tokens[-1]
        shape = " ".join(
            "?" if token.kind in ("string", "identifier") else token.text.upper() for token in tokens
        )
        yield Statement(text[first.offset : last.offset + len(last.text)], first.line, tuple(tokens), shape)


def _find_comment_end(text: str, offset: int, line: int) -> int:
    """Return the end of the block comment that opens at `offset`. PostgreSQL comments nest."""
    depth = 0
    for match in _COMMENT_DELIMITER_PATTERN.finditer(text, offset):
        depth = _require_depth(depth + 1, line) if match[0] == "/*" else depth - 1
        if depth == 0:
            return match.end()
    raise ScriptError(line, "the comment is never closed. Add */")
