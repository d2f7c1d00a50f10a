"""A signup registers a tenant's name, and creates a database of that name."""

import os
from datetime import timedelta

from temporalio import activity, workflow
from temporalio.exceptions import ApplicationError

from rescind import GetOrCreate, Saga, undoable

with workflow.unsafe.imports_passed_through():
    import psycopg
    from psycopg.sql import SQL, Identifier

OPTIONS = {"start_to_close_timeout": timedelta(seconds=30)}
owners: dict[str, str] = {}


def connect() -> psycopg.Connection:
    return psycopg.connect(os.environ["TENANTS_DSN"], autocommit=True)


@activity.defn
def register(name: str, owner: str) -> None:
    if owners.setdefault(name, owner) != owner:
        raise ApplicationError(f"{name} is taken", type="Taken")


@activity.defn
def unregister(name: str, owner: str) -> None:
    if find_database(name):
        raise ApplicationError(f"{name} stays reserved until its database is dropped")
    if owners.get(name) == owner:
        del owners[name]


def find_registration(name: str, owner: str) -> bool | None:
    return owners.get(name) == owner or None


def find_database(name: str) -> str | None:
    with connect() as db:
        return name if db.execute("select 1 from pg_database where datname = %s", [name]).fetchone() else None


@activity.defn
def create_database(name: str) -> str:
    if not find_database(name):
        with connect() as db:
            db.execute(SQL("create database {}").format(Identifier(name)))
    return name


@activity.defn
def drop_database(name: str) -> None:
    with connect() as db:
        db.execute(SQL("drop database if exists {}").format(Identifier(name)))


undoable(
    register,
    undo=unregister,
    writes=GetOrCreate("{name}/{owner}", lookup=find_registration),
    idempotent=True,
    undoes_remainder=True,
    rejected=["Taken"],
)
undoable(
    create_database,
    undo=drop_database,
    writes=GetOrCreate("{name}", lookup=find_database),
    idempotent=True,
    undoes_remainder=True,
)


@workflow.defn
class SignUp:
    is_verified: bool | None = None

    @workflow.run
    async def run(self, name: str, owner: str) -> None:
        async with Saga() as saga:
            await workflow.execute_activity(register, args=[name, owner], **OPTIONS)
            await workflow.execute_activity(create_database, name, **OPTIONS)
            await workflow.wait_condition(lambda: self.is_verified is not None)
            if not self.is_verified:
                raise ApplicationError("the owner's address was not verified")
            await saga.commit(final=True)

    @workflow.signal
    def verify(self, is_verified: bool) -> None:
        self.is_verified = is_verified
