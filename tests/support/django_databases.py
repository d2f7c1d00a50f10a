"""Django's ORM in the tests' own process, with databases that each test chooses."""

from collections.abc import Generator
from contextlib import contextmanager
from typing import Any

import django
from django.conf import settings
from django.db import connection, connections

if not settings.configured:
    settings.configure(LOGGING_CONFIG=None)
    django.setup()


@contextmanager
def use_django_databases(**aliases: dict[str, Any]) -> Generator[Any]:
    """Yield `django.db.connection`. An alias has psycopg's connection options, and settings in upper case."""
    databases = {
        alias: {
            "ENGINE": "django.db.backends.postgresql",
            "NAME": values.get("dbname", ""),
            "OPTIONS": {name: value for name, value in values.items() if name.islower()},
        }
        | {name: value for name, value in values.items() if name.isupper()}
        for alias, values in aliases.items()
    }
    vars(connections).clear()  # every thread forgets the connections of an earlier test
    connections.__init__(databases)
    try:
        yield connection
    finally:
        for each in connections.all():
            if getattr(each, "pool", None):
                each.close_pool()
