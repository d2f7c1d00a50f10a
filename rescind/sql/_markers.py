"""Runs a step, its compensation and its lookup under the step's marker row.

The marker is a transaction's first write. Once the server has confirmed it, the step stores its `Origin` as a
before-image, which the ledger rejects if the saga has given up on the attempt. So an attempt that can still commit
always holds the marker's lock, and a lookup that takes that lock needs no delay.
"""

from __future__ import annotations

import hashlib
import json
import os
from collections.abc import AsyncGenerator, Callable, Sequence
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass
from typing import Any, Literal

import psycopg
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
)
from rescind.evidence import NOTHING, Evidence, NothingHappened, Refused, Unproven, postgres
from rescind.sql import _table
from rescind.sql._transaction import ENDED_MESSAGE, Transaction, get_sqlstate, open_transaction

_CONTENTION_SQLSTATES = ("40001", "40P01")
_MAX_TRANSACTIONS = 5
"""Deadlocks and serialization failures are retried within an attempt, so that they rarely use up a retry policy."""

_MAX_WAIT_SECONDS = 86_400.0
_NO_EFFECT_ATTRIBUTE = "rescind_had_no_effect"
_RESTORATION_ENCODING = b"json/rescind-restoration"

_BY_HAND = "Check the data, correct it by hand and run `rescind resolve`"
_BROKEN = f"the function ended its transaction with SQL, so part of its work may be committed. {_BY_HAND}"
_LOST = f"the step's marker is missing, as after a purge or a restore, so nothing was changed. {_BY_HAND}"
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
    """The commit failed, and the marker could not be read afterwards."""


@dataclass(frozen=True)
class Function:
    """One of the application's two functions, with the name of its activity and its return type."""

    call: Callable[..., Any]
    name: str
    returns: Any

    def encode(self, value: object) -> bytes:
        """Serialize a result. Raise `Refused` if a retry or the workflow could not read it."""
        try:
            if isinstance(value, Restoration):
                metadata, data = {"encoding": _RESTORATION_ENCODING}, value.model_dump_json().encode()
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
    call: str
    result: bytes
    created_at: float
    transaction_id: str
    table: str
    system: str

    async def set_state(self, state: str, result: bytes | None = None) -> None:
        statement = _table.SET_STATE.format(table=self.table)
        values = {"key": self.key, "state": state, "result": result, "transaction": self.transaction_id}
        if not await self.transaction.fetch_row(statement, **values):
            raise Refused(ENDED_MESSAGE)

    async def was_purged(self, origin: Origin) -> bool:
        """Return whether a marker that is missing may have been deleted."""
        row = await self.transaction.fetch_row(_table.READ_PURGED_UNTIL.format(table=self.table))
        return row is not None and bool(row[0] >= origin.claimed_at)

    def describe_other_system(self, origin: Origin) -> str | None:
        """Return a message if the step acted on another database or marker table."""
        moved = os.environ.get("RESCIND_MOVED_SYSTEMS", "").strip() or "{}"
        if self.system == origin.system or self.system == json.loads(moved).get(origin.system):
            return None
        entry = json.dumps({origin.system: self.system})
        return (
            f"the step acted on {origin.system}, but this worker reaches {self.system}, so nothing was changed. "
            "Correct the worker's settings and run `rescind retry`. If the database has moved with its data, first "
            f"restart the workers with RESCIND_MOVED_SYSTEMS='{entry}', keeping any other entries"
        )


@dataclass(frozen=True)
class MarkerTable:
    """The marker table of one step's database. `name` is quoted."""

    database: object
    name: str
    is_async: bool

    @asynccontextmanager
    async def claim(self, key: str, call: str = "", *, share: float = 1) -> AsyncGenerator[_Marker]:
        """Lock a marker in a new transaction, whose waits end after a share of the attempt's remaining time."""
        info = activity.info()
        timeout = info.start_to_close_timeout or info.schedule_to_close_timeout
        seconds = min(share * time_left(timeout.total_seconds() if timeout else 60) + 1, _MAX_WAIT_SECONDS)
        async with open_transaction(self.database, is_async=self.is_async) as transaction:
            try:
                statement = _table.CLAIM.format(table=self.name)
                row = await transaction.fetch_row(statement, key=key, call=call, seconds=seconds)
            except Exception as error:
                if get_sqlstate(error) not in ("42P01", "3F000"):
                    raise
                raise Refused(
                    f"the marker table {self.name} does not exist or is not on the search path. Nothing was changed. "
                    "Create it with the SQL from rescind.sql.marker_table_ddl(), or pass table='schema.name'"
                ) from error
            yield _Marker(transaction, key, *row or ())

    async def look_up(self, function: Function) -> Applied[Any] | Unknown | None:
        """Return the step's effect, once no transaction can still commit it. Nothing is written."""
        origin = remembered(Origin)
        async with self.claim(idempotency_key(), share=0.5) as marker:
            if origin and (problem := marker.describe_other_system(origin)):
                return Unknown(why=problem)
            if marker.state == "applied":
                return Applied[Any](result=function.decode(marker.result))
            if marker.state == "broken":
                return Unknown(why=_BROKEN)
            if marker.state == "lost" or (
                marker.state == "open" and origin and await marker.was_purged(origin)
            ):
                return Unknown(why=_LOST)
            return None


class Change:
    """One attempt to run a function at most once. Outside a saga, a compensation has a marker of its own."""

    def __init__(self, table: MarkerTable, function: Function, args: Sequence[Any], *, is_undo: bool) -> None:
        self._table, self._function, self._args = table, function, args
        self._is_in_saga = time_left(default=0) > 0
        self._final_state = "undone" if is_undo and self._is_in_saga else "applied"
        self._key, self._call = idempotency_key(), function.name
        if not self._is_in_saga:  # only the ledger can rule out that a key is used for two calls
            payloads = activity.payload_converter().to_payloads(args)
            self._key += f"/{function.name}"
            self._call = hashlib.sha256(
                repr([self._key, *(each.data for each in payloads)]).encode()
            ).hexdigest()
        self._unconfirmed: _Marker | None = None
        """The marker of a transaction in which the function ran, unless that transaction certainly had no effect."""
        self._has_escaped = self._has_sent_commit = False

    async def run(self) -> Any:
        """Return the function's result, from this transaction or an earlier one."""
        try:
            return self._function.decode(await self._run_until_uncontended())
        except (Refused, Unproven) as error:
            if self._is_in_saga:
                raise
            raise ApplicationError(str(error), type=type(error).__name__, non_retryable=True) from error

    async def _run_until_uncontended(self) -> bytes:
        for remaining in reversed(range(_MAX_TRANSACTIONS)):
            try:
                return await self._run_transaction()
            except CancelledError:  # raised at any point of a thread, so the lookup must decide
                raise
            except Exception as error:
                if (
                    self._unconfirmed
                    and (result := await self._read_outcome(self._unconfirmed, error)) is not None
                ):
                    return result
                vars(error)[_NO_EFFECT_ATTRIBUTE] = self._unconfirmed is None
                if not remaining or get_sqlstate(error) not in _CONTENTION_SQLSTATES:
                    raise
        raise AssertionError("the last transaction returns or raises")

    async def _run_transaction(self) -> bytes:
        self._unconfirmed, self._has_sent_commit = None, False
        is_undo = self._final_state == "undone"
        origin = remembered(Origin) if is_undo else None
        if is_undo and origin is None:
            raise Refused(
                f"the ledger has no record of the step's marker, so nothing was changed. {_BY_HAND}"
            )
        async with self._table.claim(origin.key if origin else self._key, self._call) as marker:
            origin = origin or await self._remember_origin(marker)
            if problem := marker.describe_other_system(origin):
                raise NothingHappened(problem)
            if marker.state == "broken":
                raise Unproven(_BROKEN)
            await (self._prepare_undo(marker) if is_undo else self._validate_forward(marker, origin))
            if marker.state == self._final_state:
                return marker.result
            result = await self._call_function(marker)
            self._has_sent_commit = True
            await marker.transaction.commit()
            return result

    async def _remember_origin(self, marker: _Marker) -> Origin:
        origin = Origin(key=marker.key, system=marker.system, claimed_at=marker.created_at)
        return await remember(origin) if self._table.is_async else remember_blocking(origin)

    async def _validate_forward(self, marker: _Marker, origin: Origin) -> None:
        if marker.state == "undone":
            raise Refused("the step has already been undone, so this late attempt changed nothing")
        if marker.call != self._call and not self._is_in_saga:
            raise Refused(
                f"this activity ID was already used for {self._function.name} with other arguments. Nothing was "
                "changed. Run each call as an activity with its own ID"
            )
        is_repeat = marker.state == "open" and origin.claimed_at != marker.created_at
        if marker.state == "lost" or (is_repeat and await marker.was_purged(origin)):
            raise Unproven(_LOST)

    async def _prepare_undo(self, marker: _Marker) -> None:
        if marker.state == "open":  # later lookups must not take the step for undone
            await marker.set_state("lost")
            await marker.transaction.commit()
        if marker.state in ("open", "lost"):
            raise Refused(_LOST)
        if marker.state == "applied":  # shows if the function commits
            await marker.set_state("open")

    async def _call_function(self, marker: _Marker) -> bytes:
        transaction, self._unconfirmed = marker.transaction, marker
        has_returned = False
        try:
            value = self._function.call(transaction.db, *self._args)
            value = await value if self._table.is_async else value
            has_returned = True
            if transaction.was_ended:
                raise Refused(f"{ENDED_MESSAGE}. A failed flush also rolls back, unless it is in a savepoint")
            await transaction.flush()
            result = self._function.encode(value)
            await marker.set_state(self._final_state, result)
        except Exception as error:
            await self._check_transaction(marker)
            if has_returned and get_sqlstate(error) == "25P02":
                raise Refused(_SWALLOWED) from error
            if _is_psycopg_rejection(error):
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

    async def _read_outcome(self, earlier: _Marker, error: Exception) -> bytes | None:
        """Read the marker after a failed transaction, and return its result if it was committed."""
        state = None
        with suppress(Exception):  # the outcome then stays unknown
            async with self._table.claim(earlier.key, self._call, share=0.5) as marker:
                state = marker.state if marker.system == earlier.system else None
                if self._has_escaped:  # after a ROLLBACK, it may have committed without a marker
                    await marker.set_state("broken")
                    await marker.transaction.commit()
                elif state == self._final_state:
                    return marker.result
        if self._has_escaped or state == "broken":
            raise Unproven(_BROKEN) from error
        if state == earlier.state:
            self._unconfirmed = None
        elif self._has_sent_commit:  # `rejected` may list the error's own type
            raise CommitUnconfirmed(
                f"the commit failed, and its outcome is not known yet: {error}"
            ) from error
        return None


def _is_psycopg_rejection(error: Exception) -> bool:
    is_explicit = isinstance(error, psycopg.ProgrammingError) and "within a Transaction" in str(error)
    return is_explicit or isinstance(error, psycopg.Rollback)


def classify_error(error: BaseException) -> Evidence | None:
    """Classify an error whose transaction had no effect. Any other error leaves the outcome to the lookup."""
    if not vars(error).get(_NO_EFFECT_ATTRIBUTE):
        return None
    if isinstance(error, ApplicationError):
        delay = error.next_retry_delay
        seconds = None if delay is None else delay.total_seconds()
        return Evidence(nothing_happened=True, try_again=not error.non_retryable, retry_after=seconds)
    as_psycopg = psycopg.Error()  # the driver may be another one
    as_psycopg.sqlstate = get_sqlstate(error)
    return postgres.proves(as_psycopg) or NOTHING
