"""A transaction on the application's database, and what the adapters of all client libraries share.

The code is async. For a synchronous client it never suspends, so it can run in an activity's thread without a loop.
"""

import functools
import inspect
import re
from collections.abc import Sequence
from contextlib import AsyncExitStack
from typing import Any, NoReturn, Protocol

import psycopg

from rescind.evidence import Refused

ENDED_MESSAGE = (
    "the function tried to commit, roll back or close its transaction, or to start another one. Nothing was changed. "
    "Return to commit, raise an exception to roll back, and use a savepoint to roll back a part"
)
CLIENTS = "a SQLAlchemy engine or sessionmaker, a Django connection, a psycopg pool"
OTHER_DATABASES = (
    "Database steps support only PostgreSQL. For another database, use `undoable` with a lookup, and store "
    "idempotency_key() in a unique column"
)

_NESTING_ERRORS = (
    ("ProgrammingError", "within a Transaction"),  # psycopg
    ("ProgrammingError", "transaction() context in progress"),
    ("InvalidRequestError", "transaction is already begun"),  # SQLAlchemy
    ("InvalidRequestError", "Autobegin is disabled"),
    ("InvalidRequestError", "permanently closed"),
    ("ResourceClosedError", "Connection is closed"),
    ("TransactionManagementError", "'atomic' block"),  # Django
    ("RuntimeError", "durable atomic block"),
)
_CLOSED_ERRORS = (
    ("OperationalError", "connection is closed"),
    ("ProgrammingError", "new connection in an atomic block"),  # Django with a pool
)


class Transaction(Protocol):
    """An open transaction. `db` is the session or connection that the application's function receives."""

    db: Any

    @property
    def was_ended(self) -> bool:
        """Whether the client library has rolled the transaction back."""
        ...

    @property
    def was_closed(self) -> bool:
        """Whether the function has closed a working connection. A lost connection does not count."""
        ...

    async def fetch_row(self, statement: str, **parameters: object) -> Sequence[Any] | None:
        """Run a statement with `:name` parameters, and return its first row."""

    async def flush(self) -> None:
        """Send the changes that the client has buffered."""

    async def commit(self) -> None:
        """Commit. Otherwise the transaction is rolled back."""


async def resolve(value: Any) -> Any:
    """Return the value, or its result if it is awaitable."""
    return await value if inspect.isawaitable(value) else value


async def enter(stack: AsyncExitStack, manager: Any) -> Any:
    """Enter a synchronous or async context manager."""
    is_async = hasattr(manager, "__aenter__")
    return await stack.enter_async_context(manager) if is_async else stack.enter_context(manager)


def require_kind(client: object, *, is_async_client: bool, is_async: bool) -> None:
    """Raise `Refused` unless the client and the step's functions are both async or both synchronous."""
    if is_async_client != is_async:
        raise Refused(
            f"the database gives a {type(client).__name__}, which does not suit the step's functions. Nothing was "
            f"changed. Define them with `{'def' if is_async else 'async def'}`, or pass another client"
        )


def refuse_database(cause: str) -> NoReturn:
    """Raise `Refused` for a database other than PostgreSQL."""
    raise Refused(f"{cause}. Nothing was changed. {OTHER_DATABASES}")


def name_type(value: object) -> str:
    """Return a name that shows the library, because every driver has a class `Connection`."""
    return f"{type(value).__module__.partition('.')[0]}.{type(value).__name__}".removeprefix("builtins.")


def is_django_connection(value: object) -> bool:
    """Recognize `django.db.connection` and `connections[alias]`, without loading Django or its settings."""
    names = ("django.utils.connection.ConnectionProxy", "django.db.backends.base.base.BaseDatabaseWrapper")
    return any(f"{base.__module__}.{base.__name__}" in names for base in type(value).__mro__)


@functools.cache
def convert_placeholders(statement: str) -> str:
    """Rewrite `:name` parameters for psycopg."""
    return re.sub(r"(?<= ):(\w+)", r"%(\1)s", statement)


def is_nesting_error(error: BaseException, transaction: Transaction) -> bool:
    """Return whether the client library has stopped the function from ending its transaction or beginning another."""
    return isinstance(error, psycopg.Rollback) or any(
        type(error).__name__ == name and message in str(error)
        for name, message in _NESTING_ERRORS + (_CLOSED_ERRORS if transaction.was_closed else ())
    )
