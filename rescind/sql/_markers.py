"""Runs a step, its compensation and its lookup under the step's marker row.

The marker is a transaction's first write. Once the server has confirmed it, the step stores its `Origin` as a
before-image, which the ledger rejects if the saga has given up on the attempt. So an attempt that can still commit
always holds the marker's lock, and a lookup that takes that lock needs no delay.
"""

import hashlib
from collections.abc import AsyncGenerator, Callable, Sequence
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass
from typing import Any, Literal

from pydantic import BaseModel
from temporalio import activity
from temporalio.api.common.v1 import Payload
from temporalio.exceptions import ApplicationError, CancelledError

from rescind import (
    Applied,
    Restoration,
    Unknown,
    idempotency_key,
    remember,
    remember_blocking,
    remembered,
    time_left,
    undo_reason,
)
from rescind.evidence import NOTHING, Evidence, Refused, Unproven, postgres
from rescind.sql import _table
from rescind.sql._open_transaction import open_transaction
from rescind.sql._transaction import ENDED_MESSAGE, Transaction, is_nesting_error

_CONTENTION_SQLSTATES = ("40001", "40P01")
_MAX_TRANSACTIONS = 5
"""Deadlocks and serialization failures are retried within an attempt, so that they rarely use up a retry policy."""

_MAX_WAIT_SECONDS = 86_400.0
_NO_EFFECT_ATTRIBUTE = "rescind_had_no_effect"
_RESTORATION_ENCODING = b"json/rescind-restoration"

_BY_HAND = "Check the data, correct it by hand and run `rescind resolve`"
_BROKEN = f"the function ended its transaction with SQL, so part of its work may be committed. {_BY_HAND}"
_LOST = (
    f"the step's marker is missing, as after a purge, a restore or a move, so nothing was changed. {_BY_HAND}"
)
_UNIDENTIFIED = (
    "the step has no marker on this server, which has restarted or is another one, so its outcome is unknown. "
    f"{_BY_HAND}. To let Rescind recognize the server, grant the workers EXECUTE on pg_control_system()"
)
_UNMATCHED = (
    "this call does not match exactly one applied step of an uncommitted saga, so nothing was changed. Let the saga "
    "undo its steps, and declare a change that undoes no step as a step of its own"
)
_SWALLOWED = (
    "the function caught a database error, which had aborted its transaction. Nothing was changed. Let the error "
    "propagate, or run the statement in a savepoint"
)


class Origin(BaseModel):
    """Where and when a step claimed its marker. `claimed_at` is a Unix time by the database's clock."""

    key: str
    system: str
    claimed_at: float


class CommitUnconfirmed(Exception):
    """The commit failed, and the marker could not show afterwards whether it took effect."""


@dataclass(frozen=True)
class Function:
    """One of the application's two functions, with the name of its activity and its return type."""

    call: Callable[..., Any]
    name: str
    returns: Any

    def build_key(self) -> str:
        """Return the key of the running call's marker."""
        return f"{idempotency_key()}/{self.name}"

    def encode(self, value: object) -> bytes:
        """Serialize a result. Raise `Refused` if a retry or the workflow could not read it."""
        try:
            if isinstance(value, Restoration):
                metadata = {"encoding": _RESTORATION_ENCODING}
                data = value.model_dump_json().encode()
                return Payload(metadata=metadata, data=data).SerializeToString()
            encoded = activity.payload_converter().to_payloads([value])[0].SerializeToString()
            self.decode(encoded)
        except Exception as error:
            raise Refused(
                f"the {type(value).__name__} that {self.name} returned cannot be serialized as its return type. "
                "Nothing was changed. Return a plain value, a dataclass or a model that matches the annotation"
            ) from error
        return encoded

    def decode(self, encoded: bytes) -> Any:
        """Return a stored result."""
        payload = Payload.FromString(bytes(encoded))
        if payload.metadata["encoding"] == _RESTORATION_ENCODING:
            return Restoration.model_validate_json(payload.data)
        return activity.payload_converter().from_payloads([payload], self.returns and [self.returns])[0]


@dataclass(frozen=True)
class _Marker:
    """A locked marker. `open` means that it did not exist, and `table` is qualified with its schema."""

    transaction: Transaction
    key: str
    state: Literal["open", "applied", "undone", "broken", "lost"]
    call: str | None
    result: bytes
    created_at: float
    transaction_id: str
    table: str
    system: str

    @property
    def origin(self) -> Origin:
        return Origin(key=self.key, system=self.system, claimed_at=self.created_at)

    async def set_state(self, state: str, call: str | None = None, result: bytes | None = None) -> None:
        statement = _table.SET_STATE.format(table=self.table)
        values = {"key": self.key, "state": state, "call": call, "result": result, "id": self.transaction_id}
        if not await self.transaction.fetch_row(statement, **values):
            raise Refused(ENDED_MESSAGE)

    async def find_doubt(self, origin: Origin | None) -> str | None:
        """Return why the marker does not show whether the step is applied, or None if it does."""
        if self.state == "open" and origin and origin.claimed_at != self.created_at:
            statement = _table.FIND_PURGE.format(table=self.table)
            was_purged = await self.transaction.fetch_row(statement, key=self.key, since=origin.claimed_at)
            if was_purged or self.system != origin.system:
                is_unidentified = _table.UNKNOWN_CLUSTER in self.system + origin.system and not was_purged
                return _UNIDENTIFIED if is_unidentified else _LOST
        return {"broken": _BROKEN, "lost": _LOST}.get(self.state)


@dataclass(frozen=True)
class MarkerTable:
    """The marker table of one step's database. `name` is quoted."""

    database: object
    name: str
    is_async: bool

    async def name_system(self) -> str:
        """Return what identifies the table that this worker reaches. A physical standby has its primary's name."""
        async with open_transaction(self.database, is_async=self.is_async) as transaction:
            (is_allowed,) = await self._query(transaction, _table.CAN_NAME_SYSTEM)
            system = await self._read_system(transaction, is_allowed=is_allowed)
            await transaction.commit()  # a rollback would make psycopg discard its prepared statements
        # A step ran on Monday, and on Tuesday the server restarted or the login lost its privilege. The OIDs are enough
        # to go on and look, because only this database or a copy can have the step's marker. If there is none,
        # `find_doubt` compares the whole names.
        origin = remembered(Origin)
        name, recorded = (
            each.partition(_table.SERVER_START)[0] for each in (system, origin.system if origin else system)
        )
        has_same_oids = name.partition(",")[2] == recorded.partition(",")[2]
        return recorded if has_same_oids and _table.UNKNOWN_CLUSTER in name + recorded else name

    async def _read_system(self, transaction: Transaction, *, is_allowed: bool) -> str:
        return str(
            (await self._query(transaction, _table.NAME_SYSTEM if is_allowed else _table.NAME_SERVER))[0]
        )

    @asynccontextmanager
    async def claim(self, key: str, *, share: float = 1) -> AsyncGenerator[_Marker]:
        """Lock a marker in a new transaction, whose waits end after a share of the attempt's remaining time."""
        info = activity.info()
        timeout = info.start_to_close_timeout or info.schedule_to_close_timeout
        seconds = min(share * time_left(timeout.total_seconds() if timeout else 60) + 1, _MAX_WAIT_SECONDS)
        async with open_transaction(self.database, is_async=self.is_async) as transaction:
            *row, is_allowed = await self._query(transaction, _table.CLAIM, key=key, seconds=seconds)
            row.append(await self._read_system(transaction, is_allowed=is_allowed))
            yield _Marker(transaction, key, *row)

    async def look_up(self, function: Function) -> Applied[Any] | Unknown | None:
        """Return the step's effect, once no transaction can still commit it. Nothing is written."""
        origin = remembered(Origin)
        async with self.claim(origin.key if origin else function.build_key(), share=0.5) as marker:
            if doubt := await marker.find_doubt(origin):
                return Unknown(why=doubt)
            return Applied[Any](result=function.decode(marker.result)) if marker.state == "applied" else None

    async def _query(self, transaction: Transaction, statement: str, **values: object) -> Sequence[Any]:
        try:
            return await transaction.fetch_row(statement.format(table=self.name), **values) or ()
        except Exception as error:
            if postgres.get_sqlstate(error) not in ("42P01", "3F000"):
                raise
            raise Refused(
                f"the marker table {self.name} does not exist or is not on the search path. Nothing was changed. "
                "Create it with the SQL from rescind.sql.marker_table_ddl(), or pass table='schema.name'"
            ) from error


class Change:
    """One attempt to run a function at most once. A compensation runs only under the marker of its step."""

    def __init__(self, table: MarkerTable, function: Function, args: Sequence[Any], *, is_undo: bool) -> None:
        self._table = table
        self._function = function
        self._args = args
        self._origin = remembered(Origin)
        own_key = function.build_key()
        if is_undo and self._origin is None:
            if undo_reason().kind != "unknown":
                raise Refused(_LOST)
            raise ApplicationError(_UNMATCHED, type="NoStepToUndo", non_retryable=True)
        self._key = self._origin.key if self._origin else own_key
        self._final_state = "undone" if is_undo else "applied"
        self._unconfirmed: _Marker | None = None
        """The marker of a transaction in which the function ran, unless that transaction certainly had no effect."""
        self._has_escaped = self._has_sent_commit = False

    async def run(self) -> Any:
        """Return the function's result, from this transaction or an earlier one."""
        for remaining in reversed(range(_MAX_TRANSACTIONS)):
            try:
                result = await self._run_transaction()
            except CancelledError:  # raised at any point of a thread, so the lookup must decide
                raise
            except Exception as error:
                if (committed := await self._read_outcome(error)) is None:
                    vars(error)[_NO_EFFECT_ATTRIBUTE] = self._unconfirmed is None
                    if remaining and postgres.get_sqlstate(error) in _CONTENTION_SQLSTATES:
                        continue
                    raise
                result = committed
            return self._function.decode(result)
        raise AssertionError("the last transaction returns or raises")

    async def _run_transaction(self) -> bytes:
        self._unconfirmed = None
        self._has_sent_commit = False
        async with self._table.claim(self._key) as marker:
            await (self._admit_undo(marker) if self._final_state == "undone" else self._admit_step(marker))
            if marker.state == self._final_state:
                return marker.result
            result = await self._call_function(marker)
            self._has_sent_commit = True
            await marker.transaction.commit()
            return result

    async def _admit_step(self, marker: _Marker) -> None:
        if marker.state == "undone":
            raise Refused("the step has already been undone, so this late attempt changed nothing")
        origin = await remember(marker.origin) if self._table.is_async else remember_blocking(marker.origin)
        if doubt := await marker.find_doubt(origin):
            raise Unproven(doubt)
        if marker.state == "applied" and marker.call != self._hash_call():
            message = (
                f"this activity ID has already run {self._function.name} with other arguments, so it was not run "
                "again. Give each call an activity ID of its own"
            )
            raise ApplicationError(message, type="ActivityIdReused", non_retryable=True)

    def _hash_call(self) -> str | None:
        """Hash the arguments, unless the ledger has recorded the call, and so rules out another one with its key."""
        if remembered(Origin):
            return None
        encoded = [payload.data for payload in activity.payload_converter().to_payloads(self._args)]
        return hashlib.sha256(repr([self._key, *encoded]).encode()).hexdigest()

    async def _admit_undo(self, marker: _Marker) -> None:
        if marker.state == "open":  # later lookups must not take the step for undone
            await marker.set_state("lost")
            await marker.transaction.commit()
            raise Refused(_LOST)
        if doubt := await marker.find_doubt(self._origin):
            raise Unproven(doubt)
        if marker.state == "applied":  # shows if the function commits
            await marker.set_state("open")

    async def _call_function(self, marker: _Marker) -> bytes:
        transaction = marker.transaction
        self._unconfirmed = marker
        has_returned = False
        try:
            value = self._function.call(transaction.db, *self._args)
            value = await value if self._table.is_async else value
            has_returned = True
            if transaction.was_ended:
                raise Refused(f"{ENDED_MESSAGE}. A failed write also rolls back, unless it is in a savepoint")
            await transaction.flush()
            result = self._function.encode(value)
            await marker.set_state(self._final_state, self._hash_call(), result)
        except Exception as error:
            await self._check_transaction(marker)
            if has_returned and postgres.get_sqlstate(error) == "25P02":
                raise Refused(_SWALLOWED) from error
            if is_nesting_error(error, transaction):
                raise Refused(ENDED_MESSAGE) from error
            raise
        return result

    async def _check_transaction(self, marker: _Marker) -> None:
        """Find out whether the function is still in the marker's transaction, if that accepts statements."""
        with suppress(Exception):
            if not marker.transaction.was_ended and (
                row := await marker.transaction.fetch_row(_table.READ_TRANSACTION)
            ):
                self._has_escaped = row[0] != marker.transaction_id
                self._unconfirmed = marker if self._has_escaped else None

    async def _read_outcome(self, error: Exception) -> bytes | None:
        """Read the marker after a transaction that may have committed, and return its result if it did."""
        earlier = self._unconfirmed
        doubt = None
        if earlier is None:
            return None
        with suppress(Exception):  # the outcome then stays unknown
            async with self._table.claim(earlier.key, share=0.5) as marker:
                if self._has_escaped:  # after a ROLLBACK, it may have committed without a marker
                    await marker.set_state("broken")
                    await marker.transaction.commit()
                elif marker.state == self._final_state:
                    return marker.result
                elif not (doubt := await marker.find_doubt(earlier.origin)) and marker.state == earlier.state:
                    self._unconfirmed = None
        if self._has_escaped or doubt == _BROKEN:
            raise Unproven(_BROKEN) from error
        if self._unconfirmed and self._has_sent_commit:  # `rejected` may list the error's own type
            raise CommitUnconfirmed(f"the outcome of the commit is not known yet: {error}") from error
        return None


def classify_error(error: BaseException) -> Evidence | None:
    """Classify an error whose transaction had no effect. Any other error leaves the outcome to the lookup."""
    if not vars(error).get(_NO_EFFECT_ATTRIBUTE):
        return None
    if isinstance(error, ApplicationError):
        delay = error.next_retry_delay
        seconds = None if delay is None else delay.total_seconds()
        return Evidence(nothing_happened=True, try_again=not error.non_retryable, retry_after=seconds)
    return postgres.proves(error) or NOTHING
