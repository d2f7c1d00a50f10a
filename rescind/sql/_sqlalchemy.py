"""A transaction of a SQLAlchemy session, which the application's function cannot commit or replace."""

from collections.abc import Sequence
from contextlib import AsyncExitStack, suppress
from typing import Any, cast

from sqlalchemy import Connection, Engine, event, text
from sqlalchemy.dialects.postgresql.base import PGDialect
from sqlalchemy.exc import UnboundExecutionError
from sqlalchemy.ext.asyncio import AsyncEngine, AsyncSession
from sqlalchemy.orm import Session

from rescind.evidence import Refused
from rescind.sql._transaction import ENDED_MESSAGE, Transaction, enter, refuse_database, require_kind, resolve

_SECOND_ENGINE = (
    "the function tried to use a second engine, which is outside its transaction. Nothing was changed. Declare a step "
    "for each database"
)


def _find_bind(session: Session) -> Engine | Connection:
    """Return the session's default bind, or else the one that all entries of `binds` share."""
    with suppress(UnboundExecutionError):
        return session.get_bind()
    attributes = vars(session)
    binds = set(attributes.get("binds", attributes.get("_Session__binds", {})).values())  # private before 2.1
    if len(binds) != 1:
        raise Refused(
            f"the session has {len(binds)} engines and no default one, but a step changes one database. Nothing was "
            "changed. Pass the engine that has the marker table to the sessionmaker as `bind`"
        )
    return cast("Engine | Connection", binds.pop())


class _SessionTransaction:
    was_closed = False  # a closed session reconnects, which `_on_begin` notices

    def __init__(self, db: Session | AsyncSession, stack: AsyncExitStack) -> None:
        self.db = db
        self.was_ended = False
        self._stack = stack
        self._is_committing = False

    def begin(self, session: Session) -> None:
        """Take the session's connection, and watch everything that could end its transaction."""
        bind = _find_bind(session)
        if not isinstance(bind.dialect, PGDialect):
            refuse_database(f"the engine's dialect is {bind.dialect.name}")
        if not session.in_transaction():  # `autobegin` may be off
            session.begin()
        self._connection = connection = session.connection(bind_arguments={"bind": bind})
        if isinstance(bind, Connection) or getattr(connection.connection, "autocommit", False):
            raise Refused(
                "the session is in autocommit mode or bound to a shared connection, so it has no transaction of its "
                'own. Nothing was changed. Pass engine.execution_options(isolation_level="READ COMMITTED")'
            )
        event.listen(connection, "commit", self._on_commit)
        event.listen(connection, "rollback", self._on_rollback)
        event.listen(session, "after_begin", self._on_begin)
        # A scoped session is reused, so the listener must be removed.
        self._stack.callback(event.remove, session, "after_begin", self._on_begin)

    def _on_commit(self, connection: Connection) -> None:
        if not self._is_committing:
            self.was_ended = True
            connection.connection.rollback()  # SQLAlchemy assumes that a failed commit has done so
            raise Refused(ENDED_MESSAGE)

    def _on_rollback(self, _: Connection) -> None:
        self.was_ended = True

    def _on_begin(self, _: Session, __: object, connection: Connection) -> None:
        if connection is not self._connection:
            event.listen(connection, "commit", self._on_commit)  # the function may swallow the error
            self.was_ended = True
            raise Refused(ENDED_MESSAGE if connection.engine is self._connection.engine else _SECOND_ENGINE)

    async def fetch_row(self, statement: str, **parameters: object) -> Sequence[Any] | None:
        def run(_: object = None) -> Sequence[Any] | None:
            return self._connection.execute(text(statement), parameters).first()

        return await self.db.run_sync(run) if isinstance(self.db, AsyncSession) else run()

    async def flush(self) -> None:
        await resolve(self.db.flush())

    async def commit(self) -> None:
        self._is_committing = True
        await resolve(self.db.commit())


async def begin_session(stack: AsyncExitStack, source: object, *, is_async: bool) -> Transaction | None:
    """Begin a transaction if `source` is an engine or a session. Return None for anything else, such as a factory."""
    if isinstance(source, Engine | AsyncEngine):
        source = Session(source) if isinstance(source, Engine) else AsyncSession(source)
    if not isinstance(source, Session | AsyncSession):
        return None
    require_kind(source, is_async_client=isinstance(source, AsyncSession), is_async=is_async)
    transaction = _SessionTransaction(await enter(stack, source), stack)  # closing it rolls back
    if isinstance(source, AsyncSession):
        await source.run_sync(transaction.begin)
    else:
        transaction.begin(source)
    return cast("Transaction", transaction)
