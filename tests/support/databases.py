"""Separate databases on the test stack's PostgreSQL."""

import uuid

import psycopg
from psycopg.conninfo import make_conninfo


def create_database(environment: dict[str, str]) -> tuple[str, str]:
    """Return the administrator's and the worker's DSN of an empty database."""
    name = f"test_{uuid.uuid4().hex}"
    with psycopg.connect(environment["RESCIND_LEDGER_ADMIN_DSN"], autocommit=True) as admin:
        admin.execute(f"create database {name}")
    return (
        make_conninfo(environment["RESCIND_LEDGER_ADMIN_DSN"], dbname=name),
        make_conninfo(environment["RESCIND_LEDGER_DSN"], dbname=name),
    )
