"""The ledger's statements on their way to the database: one statement is one round trip and one transaction."""

import json
import re
from collections.abc import Sequence
from dataclasses import dataclass
from types import TracebackType
from typing import Annotated, LiteralString, Self, TypeAlias, TypeVar, cast

from pydantic import AfterValidator, JsonValue

from rescind.ledger._decoders import Reads, only, whole
from rescind.ledger._errors import (
    EffectFenced,
    IllegalTransition,
    LedgerBehind,
    LedgerError,
    LedgerNotInstalled,
    LedgerUnavailable,
    TakenOver,
)
from rescind.ledger._pool import Sessions, Trouble
from rescind.ledger._version import VERSION

T = TypeVar("T")


@dataclass(frozen=True, slots=True)
class _Served:
    """The versions of the workers that a ledger serves; the last one is its own."""

    first: int
    last: int


_SERVED: Reads[_Served] = whole(_Served)


_VERSION: Reads[int] = only(int)


# Classes of SQLSTATE that say something about the server, not about the statement: connection, rollback,
# resources, object not available, operator's intervention, system, internal.
_SERVER_TROUBLE = ("08", "25", "40", "53", "55", "57", "58", "XX")


# The server sends these instead of an answer when it ends a connection; the transaction was rolled back.
_ENDED_BY_SERVER = frozenset({"57P01", "57P02", "57P03", "57P05"})


_READ_ONLY = "25006"
"""A server that was a primary once; another connection may lead to the one that is it now."""


_INSTALL = "An administrator installs it with: python -m rescind.ledger install --dsn ..."


_OPENING = 10.0
"""Seconds for which a worker that starts waits for the database."""


class LedgerConnection:
    """Connections that survive a restart of the server."""

    def __init__(self, dsn: str, *, connections: int = 8) -> None:
        self._sessions = Sessions(dsn, connections)

    async def __aenter__(self) -> Self:
        try:
            self._sessions.give_back(await self._sessions.take(patience=_OPENING))
        except LedgerUnavailable as error:
            raise LedgerUnavailable(
                "The ledger's database does not answer. Nothing was begun. Look at its address and server.",
                ran=False,
            ) from error
        try:
            await self._check_version()
        except BaseException:
            self._sessions.close()
            raise
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._sessions.close()

    async def _check_version(self) -> None:
        try:
            served = await self._served()
        except LedgerNotInstalled:
            raise LedgerNotInstalled(
                f"The database has no ledger, this program speaks version {VERSION}. Nothing was changed. {_INSTALL}"
            ) from None
        if served.first > VERSION:
            raise LedgerNotInstalled(
                f"The database has a ledger of version {served.last}, which serves programs from version "
                f"{served.first} on, and this one speaks version {VERSION}. Nothing was changed. Start one with a "
                "newer Rescind."
            )
        if served.last < VERSION:
            raise LedgerNotInstalled(
                f"The database has a ledger of version {served.last}, this program speaks version {VERSION}. Nothing "
                f"was changed. {_INSTALL} Programs that run go on meanwhile."
            )

    async def _served(self) -> _Served:
        try:
            return await self._ask(_SERVED, "serves")
        except LedgerNotInstalled:  # or one of version 3, which served its own version alone
            version = await self._ask(_VERSION, "version")
            return _Served(version, version)

    async def _ask(self, read: Reads[T], function: LiteralString, *values: object) -> T:
        """Run one function of the ledger, and read its answer."""
        parameters = ", ".join(f"${number}" for number in range(1, len(values) + 1))
        return read(await self._run(f"select rescind.{function}({parameters})", *values))

    async def _run(self, statement: str, *values: object) -> bytes:
        """Run one statement; it is sent a second time only if the first provably did not run."""
        sent = [_text(value) for value in values]
        try:
            return await self._once(statement, sent)
        except LedgerUnavailable as error:
            if error.ran is not False or not isinstance(error.__cause__, Trouble):
                raise
        self._sessions.close_idle()
        return await self._once(statement, sent)

    async def _once(self, statement: str, values: Sequence[bytes | None]) -> bytes:
        session = await self._sessions.take()
        try:
            return await session.ask(statement, values) or b"null"
        except Trouble as error:
            if error.sqlstate == _READ_ONLY:
                session.close()
            raise _translated(error, statement) from error
        finally:
            self._sessions.give_back(session)


def _text(value: object) -> bytes | None:
    """A parameter as the text that PostgreSQL reads its type from."""
    match value:
        case None:
            return None
        case str():
            # PostgreSQL's text has no NUL, and words are kept whatever is in them; ids have none.
            return value.replace("\0", "\N{SYMBOL FOR NULL}").encode(errors="backslashreplace")
        case bool():
            return b"true" if value else b"false"
        case list():
            return b"{" + b",".join(map(_element, cast("list[object]", value))) + b"}"
        case _:
            return str(value).encode()


def _element(value: object) -> bytes:
    """An item of an array: a workflow's id may have commas, braces, quotes and backslashes."""
    text = _text(value) or b"null"
    quoted = text.replace(b"\\", b"\\\\").replace(b'"', b'\\"')
    return b'"' + quoted + b'"' if isinstance(value, str) else text


def _translated(error: Trouble, statement: str) -> LedgerError:
    match error.sqlstate:
        case "RS001":
            epoch, owner, saga = (error.detail or "0||").split("|", 2)
            return TakenOver(saga, owner or None, int(epoch))
        case "RS002":
            return EffectFenced(error.text)
        case "RS003":
            return IllegalTransition(error.text)
        case "RS004":
            return LedgerBehind()
        case "3F000" | "42883":
            return LedgerNotInstalled(f"The database has no ledger: {error.text}. Nothing was changed.")
        case _:
            return _unavailable(error, statement)


def _unavailable(error: Trouble, statement: str) -> LedgerError:
    name = statement.partition("rescind.")[2].partition("(")[0]
    if error.sqlstate is not None and not error.sqlstate.startswith(_SERVER_TROUBLE):
        return LedgerError(
            f"The ledger refused {name}: {error.text} (SQLSTATE {error.sqlstate}). It changed nothing."
        )
    # An answer with an error code says that the transaction was rolled back; without one nothing is known.
    if error.sqlstate is not None:
        retry = error.sqlstate in _ENDED_BY_SERVER
        return LedgerUnavailable(
            f"The ledger did not take {name}: {error.text} (SQLSTATE {error.sqlstate}). It changed nothing.",
            ran=False if retry else None,
        )
    return LedgerUnavailable(
        f"The connection to the ledger broke during {name}: {error.text}. Whether it is on record is not "
        "known. No effect was begun by it, and an attempt that has not reported counts as unproven. Try again.",
    )


_WRAPPED = "$json"


_LARGE_FLOAT = re.compile(r"\de\+\d")


_strict = json.JSONEncoder(ensure_ascii=False, allow_nan=False, separators=(",", ":")).encode


def encode(value: JsonValue) -> str:
    """Text that PostgreSQL's jsonb always takes; a report is never lost because of what is in it.

    NUL characters, half surrogate pairs, NaN and infinities are legal in Python's JSON and refused by jsonb, and of a
    large float it makes a whole number that is not quite the same: a value with one of them travels as the text of its
    JSON, inside an object with the one key `$json`. So does None, which is a value here ("nothing was there before")
    and must not be taken for SQL's NULL.
    """
    if value is None:
        return _wrap(value)
    try:
        text = _strict(value)
        text.encode()
    except ValueError:
        return _wrap(value)
    if "\\u0000" in text or _LARGE_FLOAT.search(text) or (isinstance(value, dict) and _WRAPPED in value):
        return _wrap(value)
    return text


def encode_optional(value: JsonValue) -> str | None:
    """The same, with None as SQL's NULL."""
    return None if value is None else encode(value)


def decode(value: JsonValue) -> JsonValue:
    """What `encode` was given."""
    if isinstance(value, dict) and len(value) == 1 and isinstance(text := value.get(_WRAPPED), str):
        return cast("JsonValue", json.loads(text))
    return value


Stored: TypeAlias = Annotated[JsonValue, AfterValidator(decode)]
"""A value that was written by `encode`, in an answer of the database."""


def plain(text: str | None) -> str | None:
    """A message, at most 10,000 characters of it."""
    return None if text is None else text[:10_000]


def _wrap(value: JsonValue) -> str:
    return json.dumps({_WRAPPED: json.dumps(value)}, separators=(",", ":"))
