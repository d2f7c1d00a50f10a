"""An `atomic` block of Django, on a connection that lasts for one transaction.

Django keeps a connection for each thread and closes it between requests. A worker has no requests, and a hundred
threads that may not run a step again for hours. So a connection is closed after its transaction, whatever
`CONN_MAX_AGE` says. With Django's `pool` option, closing it returns it to the pool.
"""

import logging
import re
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from contextlib import AsyncExitStack, ExitStack, suppress
from functools import partial
from typing import Any, cast

import django.db  # type: ignore[import-untyped]  # (Django has no annotations)

from rescind.evidence import Refused
from rescind.sql._transaction import (
    ENDED_MESSAGE,
    Transaction,
    convert_placeholders,
    refuse_database,
    require_kind,
)

_LOG = logging.getLogger(__name__)
_DJANGO: Any = django.db
_COMMENTS = r"(?is)(?:\s|--[^\n]*|/\*.*?\*/)*+"
_WRITE = re.compile(_COMMENTS + r"(insert|update|delete|merge|replace|truncate)\b")
"""The start of every statement with which the ORM changes rows."""
_SESSION_COMMAND = re.compile(
    _COMMENTS + r"(begin|start|commit|end|rollback|savepoint|release|set|discard|vacuum)\b[^;]*[;\s]*$"
)
"""A single statement that changes no data, and would not work in a read-only block of its own."""
_MAY_BE_HARMLESS = re.compile(r"SELECT (FOR|INTO)|nextval\(\)|[A-Z] (TABLE|INDEX|VIEW|SEQUENCE)\b")
"""A read-only transaction also rejects row locks, new IDs and DDL on temporary tables, which a retry may repeat."""
_RELATIONS_QUERY = """
select array(select oid from pg_class where relpersistence <> 't' and oid >= 16384), array(
    select relation from pg_locks left join pg_class on oid = relation
    where pid = pg_backend_pid() and locktype = 'relation' and mode not in ('AccessShareLock', 'RowShareLock')
      and (relkind, mode) is distinct from ('S', 'RowExclusiveLock'))"""
"""The application's permanent relations, and the relations that this transaction has locked for a change."""


class _AtomicTransaction:
    """A block in which Django itself rejects `commit()` and `rollback()`, and turns `atomic` into a savepoint."""

    def __init__(self, db: Any) -> None:
        self.db = db
        self._block = ExitStack()
        self._guards = ExitStack()
        self._is_committing = self._has_committed = False
        self._is_in_test_case = bool(db.in_atomic_block)

    def begin(self, stack: AsyncExitStack, aliases: Sequence[Any]) -> Transaction:
        stack.enter_context(self._block)
        stack.enter_context(self._guards)
        try:
            # A durable block cannot begin inside another one, except that of a `TestCase`, which is never committed.
            self._block.enter_context(_DJANGO.transaction.atomic(self.db.alias, durable=True))
        except RuntimeError as error:
            raise Refused(
                "the step was called inside an `atomic` block, so it could not commit by itself. Nothing was changed. "
                "Remove the block from the interceptor or function that surrounds the step"
            ) from error
        self._block.callback(lambda: self._is_committing or self.db.set_rollback(True))
        self.db.on_commit(lambda: setattr(self, "_has_committed", True))  # before the function's callbacks
        self._connection = self.db.connection
        for other in aliases:
            if other is not self.db:
                self._guards.enter_context(other.execute_wrapper(self._refuse_write))
                if not other.in_atomic_block:
                    self._guards.callback(setattr, other, "on_commit", other.on_commit)
                    other.on_commit = partial(self._defer_callback, other.on_commit)
        return self

    def _defer_callback(self, on_commit: Callable[..., None], *args: Any, **options: Any) -> None:
        """Make another alias's callback wait for this commit too. Django would run it at once, in every attempt."""
        on_commit(partial(self.db.on_commit, *args, **options))

    def _refuse_write(
        self, execute: Callable[..., Any], sql: object, parameters: object, many: object, context: Any
    ) -> Any:
        """Stop a write that a router or `using` sends elsewhere, because each retry would repeat it."""
        other = context["connection"]
        run = partial(execute, sql, parameters, many, context)
        refusal = Refused(
            f"the function tried to write to the database {other.alias!r}, but its transaction is in "
            f"{self.db.alias!r}. Nothing was changed. Make that write in a step on connections[{other.alias!r}]"
        )
        if other.vendor == "postgresql" and not _SESSION_COMMAND.match(str(sql)):
            return _run_without_writes(other, run, refusal)
        if _WRITE.match(str(sql)):
            raise refusal
        return run()

    @property
    def was_closed(self) -> bool:
        return bool(self.db.closed_in_transaction and not self._connection.broken)

    @property
    def was_ended(self) -> bool:
        return bool(self.db.needs_rollback)

    async def fetch_row(self, statement: str, **parameters: object) -> Sequence[Any] | None:
        with self.db.cursor() as cursor:
            cursor.execute(convert_placeholders(statement), parameters)
            return cast("Sequence[Any] | None", cursor.fetchone())

    async def flush(self) -> None:
        pass

    async def commit(self) -> None:
        self._is_committing = True
        self._guards.close()  # an `on_commit` callback may write anywhere
        try:
            self._block.close()
        except Exception:
            if not self._has_committed:
                raise
            _LOG.exception(
                "An on_commit callback failed. The transaction is committed; later callbacks did not run."
            )
        # If the function has left a block of its own open, Django has only released that block's savepoint.
        if not (self._has_committed or self._is_in_test_case):
            raise Refused(ENDED_MESSAGE)


def _run_without_writes(db: Any, run: Callable[[], Any], refusal: Refused) -> Any:
    """Run a statement in a read-only transaction or savepoint. A session setting would leak through a pooler.

    If PostgreSQL rejects what may be harmless, the statement runs again, and is rolled back if its locks show a write.
    """
    with db.wrap_database_errors:
        if not db.connection.autocommit:  # begin the function's own transaction, which must outlast the block
            db.connection.execute("")
        try:
            with db.connection.transaction():
                db.connection.execute("set transaction read only")
                return run()
        except _DJANGO.InternalError as error:
            if getattr(error.__cause__, "sqlstate", None) != "25006":
                raise
            if not _MAY_BE_HARMLESS.search(error.__cause__.diag.message_primary):
                raise refusal from None
        with db.connection.transaction():
            existing, held = db.connection.execute(_RELATIONS_QUERY).fetchone()
            result = run()
            remaining, locked = db.connection.execute(_RELATIONS_QUERY).fetchone()
            if {*existing, *remaining}.intersection(Counter[int](locked) - Counter[int](held)):
                raise refusal
            return result


def _load_aliases() -> Iterator[Any]:
    """Yield this thread's connections. The function cannot use an alias whose driver is missing either."""
    for alias in _DJANGO.connections:
        with suppress(Exception):
            yield _DJANGO.connections[alias]


def _release(db: Any) -> None:
    db.close()
    if db.in_atomic_block:  # as after a cancellation inside `atomic` itself; Django would never reconnect
        del _DJANGO.connections[db.alias]


def begin_atomic(stack: AsyncExitStack, source: Any, *, is_async: bool) -> Transaction:
    """Begin a transaction on this thread's connection with the alias of `source`, which may be another thread's."""
    db = _DJANGO.connections[source.alias]
    if db.vendor != "postgresql":
        refuse_database(f"the database {db.alias!r} is {db.display_name}")
    require_kind(db, is_async_client=False, is_async=is_async)  # Django has no async transactions
    for each in (aliases := list(_load_aliases())):
        if not each.in_atomic_block:
            stack.callback(_release, each)
            if each.connection and not each.is_usable():  # an ordinary activity opened it before a restart
                each.close()
    if not (db.in_atomic_block or db.get_autocommit()):
        raise Refused(
            f"Django does not manage the transactions of the database {db.alias!r}. Nothing was changed. Use an "
            "alias whose AUTOCOMMIT setting is True"
        )
    if getattr(db, "pool", None) and not db.is_usable():  # after a restart, so is the rest of the pool
        db.close()
        db.pool.check()
    return _AtomicTransaction(db).begin(stack, aliases)
