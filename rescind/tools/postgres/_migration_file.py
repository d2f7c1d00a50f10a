"""Reads migration files as their tools write them: up and down sections, transaction blocks and directives."""

import re
from typing import Literal, TypeAlias

from rescind.tools.postgres._net_effect import find_self_removal
from rescind.tools.postgres._statement_parser import ScriptError, Statement, Token, split_statements, tokenize

Direction: TypeAlias = Literal["up", "down"]
Script: TypeAlias = list[Statement]

_MAX_QUOTED_CHARS = 100

_SECTION_PATTERN = re.compile(
    r"--+\s*(?:(?:migrate:\s*|\+\s*(?:goose|migrate)\s+)(up|down)\b.*|(up|down)\s+migration\s*)",
    re.IGNORECASE,
)
"""The markers of dbmate, goose, sql-migrate and node-pg-migrate."""

_DIRECTIVE_PATTERN = re.compile(r"--+\s*(migrate:\S|\+\s*(goose|migrate)\b)", re.IGNORECASE)
_HARMLESS_DIRECTIVE_PATTERN = re.compile(r"\b(Statement(Begin|End)|ENVSUB\s+OFF)\s*$", re.IGNORECASE)
_NO_TRANSACTION_PATTERN = re.compile(r"transaction:\s*false|no\s*transaction", re.IGNORECASE)
_DOWN_HEADING_PATTERN = re.compile(
    r"\W*((migrat(e|ion)\W+|goose\W+)?(downs?|downgrade|undo|rollback|revert)(\W+(migration|section|script|sql))?"
    r"|down:.*"
    r"|create above / drop below)\W*",
    re.IGNORECASE,
)
_ALEMBIC_PATTERN = re.compile(r"-- Running (up|down)grade ")
_PLACEHOLDER_PATTERN = re.compile(r"\$\{[\w:.-]+\}")
_UNUSUAL_SPACE_PATTERN = re.compile(r"[\s\u200b\ufeff]")

_BEGIN_PATTERN = re.compile(r"BEGIN( WORK| TRANSACTION)?|START TRANSACTION")
_COMMIT_PATTERN = re.compile(r"(COMMIT|END)( WORK| TRANSACTION)?")
_NON_TRANSACTIONAL_PATTERN = re.compile(
    r"""
    (BEGIN|START|COMMIT|END|ROLLBACK|ABORT|VACUUM)\b
  | PREPARE\ TRANSACTION\b | ALTER\ SYSTEM\b | (CREATE|DROP)\ (DATABASE|TABLESPACE|SUBSCRIPTION)\b
  | ALTER\ DATABASE\ .*\bTABLESPACE\b | REINDEX\ (.*\ )?(SCHEMA|DATABASE|SYSTEM|CONCURRENTLY)\b
  | (CREATE|DROP)\ (UNIQUE\ )?INDEX\ CONCURRENTLY\b | ALTER\ TABLE\ .*\ CONCURRENTLY\b
    """,
    re.VERBOSE,
)
_REJECTED_STATEMENTS = {
    _NON_TRANSACTIONAL_PATTERN: "cannot run in a transaction or would end it",
    re.compile(r"ALTER (DATABASE|SUBSCRIPTION)\b"): (
        "changes settings outside the schema, which the trial of `down` cannot compare"
    ),
    re.compile(
        r"(SAVEPOINT|RELEASE|SET TRANSACTION)\b"
    ): "would interfere with the migration's own transaction",
    re.compile(
        r"COPY\b"
    ): "exchanges data with a client, a file or a program, which a migration cannot repeat",
}
_REVERSAL_PATTERN = re.compile(r"(DROP|ALTER|DELETE|UPDATE|TRUNCATE|REVOKE|GRANT|COMMENT|CREATE OR REPLACE) ")
_SET_TIMEOUT_PATTERN = re.compile(
    r"(RE)?SET (LOCAL |SESSION )?(STATEMENT|LOCK|TRANSACTION|IDLE_IN_TRANSACTION_SESSION)_TIMEOUT\b"
)
"""Such statements, which pg_dump writes, are left out because each attempt sets its own timeouts."""


def parse_up(up: str) -> Script:
    """Return the statements that apply a migration. Raise `ScriptError` if the text is invalid or ambiguous."""
    script = parse_recorded_up(up)
    if statement := find_self_removal(script):
        raise build_self_removal_error(statement)
    return script


def parse_recorded_up(up: str) -> Script:
    """Like `parse_up`, but accept a script that undoes itself, which a stored step may have run."""
    if not (script := _parse_sections(up, "up")["up"]):
        raise ScriptError(1, "there is no statement to apply. Add one, or remove the step")
    return script


def find_appended_down(up: Script, down: Script) -> Statement | None:
    """Return the statement at which `up` continues with all of `down`, if `down` removes or changes anything."""
    if not (0 < len(down) < len(up) and any(_REVERSAL_PATTERN.match(statement.shape) for statement in down)):
        return None
    return up[-len(down)] if _normalize_script(up[-len(down) :]) == _normalize_script(down) else None


def build_self_removal_error(statement: Statement) -> ScriptError:
    """Return the error for an `up` that reverses its own work from this statement on."""
    return ScriptError(
        statement.line,
        "from here on, the statements only remove what the earlier ones created, so the migration would not be "
        "applied. If they are its down section, move them to `down`",
    )


def parse_down(up: str, down: str) -> Script:
    """Return the statements that undo a migration, from `down` or from the down section of `up`.

    Raises:
        ValueError: Neither has the statements, they disagree, or the text is invalid.
    """
    section = _parse_sections(up, "up").get("down")
    if not down:
        if section is None:
            raise ValueError(
                "`down` is missing or empty, and `up` has no down section. Add the SQL that undoes `up`. If there is "
                "none, pass `SELECT 1`; a rollback then leaves the migration's changes in place"
            )
        return section
    script = _parse_sections(down, "down")["down"]
    if section and _normalize_script(section) != _normalize_script(script):
        raise ScriptError(
            section[0].line, "the down section of `up` differs from `down`. Keep only one of them"
        )
    return script


def parse_without_sections(text: str) -> Script:
    """Return all statements, as they were run for a migration whose marker has no `trial`."""
    return _unwrap_transactions(list(split_statements(text, list(tokenize(text)))))


def _normalize_script(script: Script) -> list[list[str]]:
    return [
        [token.text.upper() if token.kind == "word" else token.text for token in statement.tokens]
        for statement in script
    ]


def _parse_sections(text: str, direction: Direction) -> dict[str, Script]:
    """Return the statements of each section. A text without markers is one section for `direction`."""
    tokens = list(tokenize(text))
    for token in tokens:
        _validate_token(token)
    sections = _split_sections(tokens) or {direction: tokens}
    if direction not in sections:
        line = next(iter(sections.values()))[0].line
        raise ScriptError(
            line, f"the text has no {direction} section. Check that `up` and `down` are not swapped"
        )
    _require_one_direction(sections.get("up", []))
    return {name: _unwrap_transactions(list(split_statements(text, part))) for name, part in sections.items()}


def _split_sections(tokens: list[Token]) -> dict[str, list[Token]]:
    sections: dict[str, list[Token]] = {}
    current = preamble = list[Token]()
    for token in tokens:
        if token.kind == "comment" and (marker := _SECTION_PATTERN.fullmatch(token.text)):
            name = (marker[1] or marker[2]).lower()
            if name in sections:
                raise ScriptError(
                    token.line, f"a second {name} section starts here. Use one step per migration"
                )
            if current and current[-1].line == token.line:
                raise ScriptError(token.line, "a section marker follows SQL. Put it on a line of its own")
            current = sections[name] = []
        current.append(token)
    if sections and (stray := next((token for token in preamble if token.kind != "comment"), None)):
        raise ScriptError(
            stray.line, "this statement precedes the first section marker. Move it into a section"
        )
    return sections


def _require_one_direction(tokens: list[Token]) -> None:
    """Reject an `up` that seems to continue with its own undo, under a heading that is not a known marker."""
    heading = None
    previous = None
    is_upgrade = False
    for token in tokens:
        if token.kind != "comment":
            previous = token
            if heading:
                raise ScriptError(
                    heading.line,
                    f"{heading.text.strip()[:_MAX_QUOTED_CHARS]!r} seems to start a down section, which would run as "
                    "part of `up`. Move the section to `down`, or reword the comment",
                )
        elif alembic := _ALEMBIC_PATTERN.match(token.text):
            is_upgrade |= alembic[1] == "up"
            heading = token if is_upgrade and alembic[1] == "down" else heading
        elif previous and previous.text == ";" and _DOWN_HEADING_PATTERN.fullmatch(token.text):
            heading = token


def _validate_token(token: Token) -> None:
    kind, text, line, _ = token
    if kind == "psql" and not text.startswith(("\\restrict ", "\\unrestrict ", "\\set ON_ERROR_STOP")):
        raise ScriptError(
            line, f"{text.split()[0][:_MAX_QUOTED_CHARS]} is a psql command. Replace it with SQL"
        )
    if kind == "word" and (space := _UNUSUAL_SPACE_PATTERN.search(text)):
        raise ScriptError(
            line, f"U+{ord(space[0]):04X} would become part of a name. Replace it with a plain space"
        )
    is_literal = kind == "comment" or (kind == "string" and "${flyway:" not in text)
    if not is_literal and (placeholder := _PLACEHOLDER_PATTERN.search(text)):
        raise ScriptError(
            line, f"the placeholder {placeholder[0][:_MAX_QUOTED_CHARS]} has no value. Replace it"
        )
    if kind == "comment" and _DIRECTIVE_PATTERN.match(text):
        if _NO_TRANSACTION_PATTERN.search(text):
            raise ScriptError(
                line,
                "the file declares that it cannot run in a transaction. Remove the option or run it manually",
            )
        if not (_SECTION_PATTERN.fullmatch(text) or _HARMLESS_DIRECTIVE_PATTERN.search(text)):
            raise ScriptError(
                line,
                f"the directive {text.strip()[:_MAX_QUOTED_CHARS]!r} is not supported. Correct or remove it",
            )


def _find_rejection(statement: Statement) -> str | None:
    reasons = (reason for pattern, reason in _REJECTED_STATEMENTS.items() if pattern.match(statement.shape))
    return next(reasons, None)


def _unwrap_transactions(statements: Script) -> Script:
    """Remove matching pairs of BEGIN and COMMIT, because the whole script runs in one transaction."""
    script: Script = []
    begin = None
    for statement in statements:
        if not begin and _BEGIN_PATTERN.fullmatch(statement.shape):
            begin = statement
        elif begin and _COMMIT_PATTERN.fullmatch(statement.shape):
            begin = None
        elif reason := _find_rejection(statement):
            start = " ".join(statement.shape[:_MAX_QUOTED_CHARS].split()[:4])
            raise ScriptError(statement.line, f"{start} {reason}. Remove it or run it manually")
        elif not _SET_TIMEOUT_PATTERN.match(statement.shape):
            script.append(statement)
    if begin:
        raise ScriptError(
            begin.line, "BEGIN without COMMIT cannot run in a transaction. Check that the file is complete"
        )
    return script
