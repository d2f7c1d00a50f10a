"""Splits an SQL script into statements and detects those that cannot run in a transaction."""

import re
from collections.abc import Iterator

_TOKEN_PATTERN = re.compile(
    r"""
    (?P<space>\s+ | --[^\n\r]*)
  | (?P<comment>/\*)
  | (?P<quoted>[eE]'(?:[^'\\]|\\.|'')*' | '(?:[^']|'')*' | "(?:[^"]|"")*"
              | (?P<tag>\$(?:[A-Za-z_\x80-\U0010ffff][\w\x80-\U0010ffff]*)?\$).*?(?P=tag))
  | (?P<word>[A-Za-z_\x80-\U0010ffff][\w$\x80-\U0010ffff]*)
  | (?P<end>;)
  | (?P<other>.)
    """,
    re.VERBOSE | re.DOTALL | re.ASCII,
)

_NON_TRANSACTIONAL_PATTERN = re.compile(
    r"""
    (BEGIN|START|COMMIT|END|ROLLBACK|ABORT|SAVEPOINT|RELEASE|VACUUM|COPY)\b
  | PREPARE\ TRANSACTION\b | ALTER\ SYSTEM\b | (CREATE|DROP)\ (DATABASE|TABLESPACE|SUBSCRIPTION)\b
  | ALTER\ (DATABASE|SUBSCRIPTION)\b | REINDEX\ (.*\ )?(SCHEMA|DATABASE|SYSTEM|CONCURRENTLY)\b
  | (CREATE|DROP)\ (UNIQUE\ )?INDEX\ CONCURRENTLY\b | ALTER\ TABLE\ .*\ CONCURRENTLY\b
    """,
    re.VERBOSE,
)


_SET_TIMEOUT_PATTERN = re.compile(
    r"SET (LOCAL |SESSION )?(STATEMENT|LOCK|TRANSACTION|IDLE_IN_TRANSACTION_SESSION)_TIMEOUT\b"
)


def find_non_transactional_statements(text: str) -> list[str]:
    """Return the first tokens of each statement that cannot run in a transaction or would end it."""
    return [
        " ".join(lexemes.split()[:4])
        for lexemes, _, _ in _split_statements(text)
        if _NON_TRANSACTIONAL_PATTERN.match(lexemes)
    ]


def strip_timeout_settings(text: str) -> str:
    """Remove statements that set timeouts, as pg_dump output does, because the attempt sets its own."""
    for lexemes, start, end in reversed(list(_split_statements(text))):
        if _SET_TIMEOUT_PATTERN.match(lexemes):
            text = text[:start] + text[end:]
    return text


def _split_statements(text: str) -> Iterator[tuple[str, int, int]]:
    """Yield each statement as uppercase tokens, without strings or comments, with its start and end offsets."""
    lexemes: list[str] = []
    depth = start = 0
    for lexeme, offset in _iter_tokens(text):
        depth = _track_begin_atomic_depth(depth, lexemes, lexeme)
        if lexeme != ";":
            start = start if lexemes else offset
            lexemes.append(lexeme)
        elif depth == 0:
            yield " ".join(lexemes), start, offset
            lexemes = []
    yield " ".join(lexemes), start, len(text)


def _track_begin_atomic_depth(depth: int, before: list[str], lexeme: str) -> int:
    """Return the BEGIN ATOMIC ... END nesting depth after a token. Semicolons inside do not end the statement."""
    if lexeme == "ATOMIC" and before[:1] == ["CREATE"] and before[-1] == "BEGIN":
        return depth + 1
    if depth and lexeme == "CASE":
        return depth + 1
    return depth - 1 if depth and lexeme == "END" else depth


def _iter_tokens(text: str) -> Iterator[tuple[str, int]]:
    offset = 0
    while match := _TOKEN_PATTERN.match(text, offset):
        offset = match.end()
        if match["comment"]:
            offset = _find_comment_end(text, offset)
        elif match["word"]:
            yield match["word"].upper(), match.start()
        elif match["end"]:
            yield ";", match.start()
        elif match["quoted"]:
            yield "?", match.start()


def _find_comment_end(text: str, offset: int) -> int:
    """Return the end of the block comment that opened just before `offset`. PostgreSQL comments nest."""
    depth = 1
    for match in re.finditer(r"/\*|\*/", text[offset:]):
        depth += 1 if match[0] == "/*" else -1
        if depth == 0:
            return offset + match.end()
    return len(text)
