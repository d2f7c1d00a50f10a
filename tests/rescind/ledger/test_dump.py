"""A backup restores as people type it."""

import subprocess

from rescind.ledger import install
from rescind_dev.postgres import binaries
from tests.rescind.ledger.postgres import Server
from tests.rescind.ledger.schema import describe_schema, list_differences


def test_default_dump_of_a_new_ledger_restores_with_psql(server: Server) -> None:
    original, copy = map(server.create_database, ("dumped", "restored"))
    install(original)
    dump = subprocess.check_output([binaries() / "pg_dump", original])

    subprocess.check_output([binaries() / "psql", "-qX", "-vON_ERROR_STOP=1", copy], input=dump)

    assert list_differences(describe_schema(copy), describe_schema(original)) == []
