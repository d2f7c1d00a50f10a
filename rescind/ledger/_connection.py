"""Statement execution, error mapping and jsonb encoding for the ledger client."""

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
    """The range of worker schema versions that a ledger supports. `last` is the ledger's own version."""

    first: int
    last: int


_SERVED: Reads[_Served] = whole(_Served)

_VERSION: Reads[int] = only(int)

# SQLSTATE classes caused by the server rather than the statement: connection, transaction state, rollback, resources,
# object state, operator intervention, system and internal errors.
_SERVER_TROUBLE = ("08", "25", "40", "53", "55", "57", "58", "XX")

# Sent when the server closes a connection. The transaction was rolled back.
_ENDED_BY_SERVER = frozenset({"57P01", "57P02", "57P03", "57P05"})

_READ_ONLY = "25006"
"""Indicates a demoted primary. A new connection may reach the current primary."""

_INSTALL = "Install it as an administrator with: python -m rescind.ledger install --dsn ..."

_OPENING = 10.0


class LedgerConnection:
    """Pooled ledger connections that recover from a server restart."""

    def __init__(self, dsn: str, *, connections: int = 8) -> None:
        self._sessions = Sessions(dsn, connections)

    async def __aenter__(self) -> Self:
        try:
            self._sessions.give_back(await self._sessions.take(patience=_OPENING))
        except LedgerUnavailable as error:
            raise LedgerUnavailable(
                "The ledger's database is unreachable. Nothing was started. Check the DSN and the server.",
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
            supported = await self._served()
        except LedgerNotInstalled:
            raise LedgerNotInstalled(
                f"The database has no ledger; this program requires version {VERSION}. Nothing was changed. {_INSTALL}"
            ) from None
        if supported.first > VERSION:
            raise LedgerNotInstalled(
                f"The database has a ledger of version {supported.last}, which supports version {supported.first} and "
                f"later; this program uses version {VERSION}. Nothing was changed. Upgrade to a newer Rescind."
            )
        if supported.last < VERSION:
            raise LedgerNotInstalled(
                f"The database has a ledger of version {supported.last}; this program requires version {VERSION}. "
                f"Nothing was changed. {_INSTALL} Running workers can continue during the upgrade."
            )

    async def _served(self) -> _Served:
        try:
            return await self._ask(_SERVED, "serves")
        except LedgerNotInstalled:  # version 3 has no `serves` and supports only itself
            version = await self._ask(_VERSION, "version")
            return _Served(version, version)

    async def _ask(self, decoder: Reads[T], function: LiteralString, *values: object) -> T:
        """Call a ledger SQL function and decode its result."""
        parameters = ", ".join(f"${number}" for number in range(1, len(values) + 1))
        return decoder(await self._run(f"select rescind.{function}({parameters})", *values))

    async def _run(self, statement: str, *values: object) -> bytes:
        """Run a statement, resending it once only if it provably did not run."""
        encoded = [_text(value) for value in values]
        try:
            return await self._once(statement, encoded)
        except LedgerUnavailable as error:
            if error.ran is not False or not isinstance(error.__cause__, Trouble):
                raise
        self._sessions.close_idle()
        return await self._once(statement, encoded)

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
    """Encode a parameter in PostgreSQL's text format."""
    match value:
        case None:
            return None
        case str():
            # PostgreSQL text cannot hold NUL. Messages must be stored regardless, and IDs never contain one.
            return value.replace("\0", "\N{SYMBOL FOR NULL}").encode(errors="backslashreplace")
        case bool():
            return b"true" if value else b"false"
        case list():
            return b"{" + b",".join(map(_element, cast("list[object]", value))) + b"}"
        case _:
            return str(value).encode()


def _element(value: object) -> bytes:
    """Encode an array element. Workflow IDs can contain commas, braces, quotes and backslashes."""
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
            f"The ledger rejected {name}: {error.text} (SQLSTATE {error.sqlstate}). Nothing was changed."
        )
    # A SQLSTATE means that the transaction was rolled back. Without one, the outcome is unknown.
    if error.sqlstate is not None:
        retry = error.sqlstate in _ENDED_BY_SERVER
        return LedgerUnavailable(
            f"The ledger could not run {name}: {error.text} (SQLSTATE {error.sqlstate}). Nothing was changed.",
            ran=False if retry else None,
        )
    return LedgerUnavailable(
        f"The connection to the ledger was lost during {name}: {error.text}. The statement may or may not have been "
        "committed. It started no effect, and an unreported attempt counts as outcome unknown. Retry the operation.",
    )


_WRAPPED = "$json"

_LARGE_FLOAT = re.compile(r"\de\+\d")

_strict = json.JSONEncoder(ensure_ascii=False, allow_nan=False, separators=(",", ":")).encode


def encode(value: JsonValue) -> str:
    """Encode any JSON value as text that jsonb accepts, so that no outcome is lost because of its content.

    jsonb rejects NUL, lone surrogates, NaN and infinities, and turns large floats into slightly different integers.
    Such values are stored as JSON text in an object with the single key `$json`. So is None, which is a real value
    ("nothing existed before") and must stay distinct from SQL NULL.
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
    """Like `encode_jsonb`, but map None to SQL NULL."""
    return None if value is None else encode(value)


def decode(value: JsonValue) -> JsonValue:
    """Reverse `encode_jsonb`."""
    if isinstance(value, dict) and len(value) == 1 and isinstance(text := value.get(_WRAPPED), str):
        return cast("JsonValue", json.loads(text))
    return value


Stored: TypeAlias = Annotated[JsonValue, AfterValidator(decode)]
"""A field of a ledger result that was written with `encode_jsonb`."""


def plain(text: str | None) -> str | None:
    """Truncate a message to 10,000 characters."""
    return None if text is None else text[:10_000]


def _wrap(value: JsonValue) -> str:
    return json.dumps({_WRAPPED: json.dumps(value)}, separators=(",", ":"))
