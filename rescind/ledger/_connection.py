"""Statement execution, error mapping and jsonb encoding for the ledger client."""

from collections.abc import Sequence
from dataclasses import dataclass
from types import TracebackType
from typing import LiteralString, Self, TypeVar, cast

from rescind.ledger._decoders import ResultDecoder, object_decoder, single_value_decoder
from rescind.ledger._errors import (
    EffectFenced,
    IllegalTransition,
    LedgerBehind,
    LedgerError,
    LedgerNotInstalled,
    LedgerUnavailable,
    TakenOver,
)
from rescind.ledger._pool import ConnectionPool, StatementError
from rescind.ledger._values import (
    JsonDocument,
    StoredJson,
    decode_jsonb,
    encode_jsonb,
    encode_optional_jsonb,
    truncate_message,
)
from rescind.ledger._version import VERSION

__all__ = [
    "LedgerConnection",
    "StoredJson",
    "decode_jsonb",
    "encode_jsonb",
    "encode_optional_jsonb",
    "truncate_message",
]

T = TypeVar("T")


@dataclass(frozen=True, slots=True)
class _SupportedVersions:
    """The range of worker schema versions that a ledger supports. `last` is the ledger's own version."""

    first: int
    last: int


_DECODE_SUPPORTED_VERSIONS: ResultDecoder[_SupportedVersions] = object_decoder(_SupportedVersions)

_DECODE_VERSION: ResultDecoder[int] = single_value_decoder(int)

# SQLSTATE classes caused by the server rather than the statement: connection, transaction state, rollback, resources,
# object state, operator intervention, system and internal errors.
_SERVER_ERROR_CLASSES = ("08", "25", "40", "53", "55", "57", "58", "XX")

# Sent when the server closes a connection. The transaction was rolled back.
_DISCONNECT_SQLSTATES = frozenset({"57P01", "57P02", "57P03", "57P05"})

_READ_ONLY_SQLSTATE = "25006"
"""Indicates a demoted primary. A new connection may reach the current primary."""

_INSTALL_HINT = "Install it as an administrator with: python -m rescind.ledger install --dsn ..."

_STARTUP_TIMEOUT_SECONDS = 10.0


class LedgerConnection:
    """Pooled ledger connections that recover from a server restart."""

    def __init__(self, dsn: str, *, connections: int = 8) -> None:
        self._pool = ConnectionPool(dsn, connections)

    async def __aenter__(self) -> Self:
        try:
            self._pool.release(await self._pool.acquire(wait_seconds=_STARTUP_TIMEOUT_SECONDS))
        except LedgerUnavailable as error:
            raise LedgerUnavailable(
                "The ledger's database is unreachable. Nothing was started. Check the DSN and the server.",
                ran=False,
            ) from error
        try:
            await self._check_version()
        except BaseException:
            self._pool.close()
            raise
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._pool.close()

    async def _check_version(self) -> None:
        try:
            supported = await self._read_supported_versions()
        except LedgerNotInstalled:
            raise LedgerNotInstalled(
                f"The database has no ledger; this program requires version {VERSION}. Nothing was changed. "
                f"{_INSTALL_HINT}"
            ) from None
        if supported.first > VERSION:
            raise LedgerNotInstalled(
                f"The database has a ledger of version {supported.last}, which supports version {supported.first} and "
                f"later; this program uses version {VERSION}. Nothing was changed. Upgrade to a newer Rescind."
            )
        if supported.last < VERSION:
            raise LedgerNotInstalled(
                f"The database has a ledger of version {supported.last}; this program requires version {VERSION}. "
                f"Nothing was changed. {_INSTALL_HINT} Running workers can continue during the upgrade."
            )

    async def _read_supported_versions(self) -> _SupportedVersions:
        try:
            return await self._call_function(_DECODE_SUPPORTED_VERSIONS, "serves")
        except LedgerNotInstalled:  # version 3 has no `serves` and supports only itself
            version = await self._call_function(_DECODE_VERSION, "version")
            return _SupportedVersions(version, version)

    async def _call_function(self, decoder: ResultDecoder[T], function: LiteralString, *values: object) -> T:
        parameters = ", ".join(f"${number}" for number in range(1, len(values) + 1))
        return decoder(await self._execute_with_retry(f"select rescind.{function}({parameters})", *values))

    async def _execute_with_retry(self, statement: str, *values: object) -> bytes:
        """Run a statement, resending it once only if it provably did not run."""
        encoded = [_encode_parameter(value) for value in values]
        try:
            return await self._execute_once(statement, encoded)
        except LedgerUnavailable as error:
            if error.ran is not False or not isinstance(error.__cause__, StatementError):
                raise
        self._pool.close_idle()
        return await self._execute_once(statement, encoded)

    async def _execute_once(self, statement: str, values: Sequence[bytes | None]) -> bytes:
        session = await self._pool.acquire()
        try:
            return await session.execute(statement, values) or b"null"
        except StatementError as error:
            if error.sqlstate == _READ_ONLY_SQLSTATE:
                session.close()
            raise _to_ledger_error(error, statement) from error
        finally:
            self._pool.release(session)


def _encode_parameter(value: object) -> bytes | None:
    """Encode a parameter in PostgreSQL's text format."""
    match value:
        case None:
            return None
        case JsonDocument():
            return _encode_parameter(encode_optional_jsonb(value.value))
        case str():
            # PostgreSQL text cannot hold NUL. Messages must be stored regardless, and IDs never contain one.
            return value.replace("\0", "\N{SYMBOL FOR NULL}").encode(errors="backslashreplace")
        case bool():
            return b"true" if value else b"false"
        case list():
            return b"{" + b",".join(map(_encode_array_element, cast("list[object]", value))) + b"}"
        case _:
            return str(value).encode()


def _encode_array_element(value: object) -> bytes:
    """Encode an array element. Workflow IDs can contain commas, braces, quotes and backslashes."""
    text = _encode_parameter(value) or b"null"
    quoted = text.replace(b"\\", b"\\\\").replace(b'"', b'\\"')
    return b'"' + quoted + b'"' if isinstance(value, str) else text


def _to_ledger_error(error: StatementError, statement: str) -> LedgerError:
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
            return _to_generic_ledger_error(error, statement)


def _to_generic_ledger_error(error: StatementError, statement: str) -> LedgerError:
    name = statement.partition("rescind.")[2].partition("(")[0]
    if error.sqlstate is not None and not error.sqlstate.startswith(_SERVER_ERROR_CLASSES):
        return LedgerError(
            f"The ledger rejected {name}: {error.text} (SQLSTATE {error.sqlstate}). Nothing was changed."
        )
    # A SQLSTATE means that the transaction was rolled back. Without one, the outcome is unknown.
    if error.sqlstate is not None:
        retry = error.sqlstate in _DISCONNECT_SQLSTATES
        return LedgerUnavailable(
            f"The ledger could not run {name}: {error.text} (SQLSTATE {error.sqlstate}). Nothing was changed.",
            ran=False if retry else None,
        )
    return LedgerUnavailable(
        f"The connection to the ledger was lost during {name}: {error.text}. The statement may or may not have been "
        "committed. It started no effect, and an unreported attempt counts as outcome unknown. Retry the operation."
    )
