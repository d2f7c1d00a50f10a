"""A database for each test, on which a role with only row privileges runs the steps."""

import dataclasses
from collections.abc import AsyncIterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack
from typing import Any
from uuid import uuid4

import psycopg
import pytest
from psycopg.conninfo import conninfo_to_dict, make_conninfo
from psycopg_pool import AsyncConnectionPool, ConnectionPool
from sqlalchemy import create_engine
from sqlalchemy.ext.asyncio import async_sessionmaker, create_async_engine

from rescind.cli._app import app
from rescind.sql import marker_table_ddl
from tests.rescind.namespaces import define_task_queue
from tests.rescind.sagas import Handle, Sagas, until
from tests.rescind.sql.bank import ACTIVITIES, BANK, SCHEMA, AgentDebits, Debit, Ended, Plan
from tests.support.app import define_client
from tests.support.commands import invoke_async, long_deadlines, point_at  # noqa: F401  (a fixture)
from tests.support.databases import create_database
from tests.support.django_databases import use_django_databases

pytestmark = pytest.mark.ci

CLIENTS = ("engine", "async sessions", "pool", "async pool", "django")
every_client = pytest.mark.parametrize("kind", CLIENTS)

client = define_client([])
task_queue = define_task_queue(
    workflows=[Debit, AgentDebits], activities=ACTIVITIES, activity_executor=ThreadPoolExecutor(8)
)

GRANTS = """
grant select, insert, update on all tables in schema public to public;
grant delete on tickets to public;
grant usage on tickets_id_seq to public;
"""


@dataclasses.dataclass
class Site:
    """A test's database, and the sagas that act on it."""

    admin: str
    dsn: str
    sagas: Sagas
    stack: AsyncExitStack
    environment: dict[str, str]
    step: str = "async"
    started: list[str] = dataclasses.field(default_factory=list)

    def sql(self, statement: str) -> list[Any]:
        with psycopg.connect(self.admin, autocommit=True) as db:
            cursor = db.execute(statement)
            return cursor.fetchall() if cursor.description else []

    @property
    def balance(self) -> int:
        return self.sql("select cents from accounts")[0][0]

    async def use(self, kind: str, dsn: str | None = None, **options: Any) -> None:
        """Give the steps a client of this kind."""
        dsn, self.step = dsn or self.dsn, "async" if kind.startswith("async") else "sync"
        options = {"connect_args": conninfo_to_dict(dsn)} | options
        if kind == "engine":
            BANK.client = create_engine("postgresql+psycopg://", **options)
            self.stack.callback(BANK.client.dispose)
        elif kind == "async sessions":
            engine = create_async_engine("postgresql+psycopg://", **options)
            self.stack.push_async_callback(engine.dispose)
            BANK.client = async_sessionmaker(engine)
        elif kind == "django":
            BANK.client = self.stack.enter_context(use_django_databases(default=options["connect_args"]))
        elif kind == "pool":
            kwargs = options["connect_args"] | {"autocommit": True}
            pool = ConnectionPool(min_size=1, max_size=3, open=False, kwargs=kwargs)
            BANK.client = self.stack.enter_context(pool)
        else:
            pool = AsyncConnectionPool(min_size=1, max_size=3, open=False, kwargs=options["connect_args"])
            BANK.client = await self.stack.enter_async_context(pool)

    async def start(self, **plan: Any) -> Handle:
        handle = await self.sagas.start(Debit.run, Plan(**{"step": self.step} | plan))
        self.started.append(handle.id)
        return handle

    async def run(self, **plan: Any) -> Ended:
        return await (await self.start(**plan)).result()

    async def start_applied(self, **plan: Any) -> Handle:
        """Start a saga that waits for a signal, and return once its step is applied."""
        handle = await self.start(waits=True, **plan)
        await self.until_state(handle, "applied")
        return handle

    def copy_database(self) -> str:
        """Return the administrator's DSN of a copy. The database must have no connection."""
        name = conninfo_to_dict(self.admin)["dbname"]
        with psycopg.connect(self.environment["RESCIND_LEDGER_ADMIN_DSN"], autocommit=True) as db:
            db.execute(f"create database copy_{(suffix := uuid4().hex)} template {name}")
        return make_conninfo(self.admin, dbname=f"copy_{suffix}")

    async def run_command(self, *words: str) -> str:
        with point_at(
            self.environment["TEMPORAL_ADDRESS"], "default", self.environment["RESCIND_LEDGER_DSN"]
        ):
            result = await invoke_async(app, *words)
        assert result.code == 0, result
        return result.out

    async def until_state(self, handle: Handle, state: str) -> None:
        """Wait until the ledger has the saga's step in this state."""

        async def has_state() -> bool:
            view = await self.sagas.ledger.show(await self.sagas.saga_id(handle))
            return view is not None and [effect.state.value for effect in view.effects] == [state]

        await until(has_state, within=120)


@pytest.fixture
async def site(stack_environment: dict[str, str], sagas: Sagas) -> AsyncIterator[Site]:
    """A bank with 100 cents, and an async pool."""
    BANK.hooks.clear()
    BANK.calls.clear()
    async with AsyncExitStack() as stack:
        made = Site(*create_database(stack_environment), sagas, stack, stack_environment)
        made.sql(SCHEMA + marker_table_ddl() + GRANTS)
        await made.use("async pool")
        yield made
        BANK.earlier_workflows.update(made.started)
