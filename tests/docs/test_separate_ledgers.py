"""The upgrade guide's step separates two ledgers that 0.4.0 installed on one server."""

import asyncio
import os
import subprocess
import sys
from pathlib import Path

import psycopg
import pytest

from rescind._core.ledger._shared_roles import describe_shared_roles
from rescind.ledger import install
from rescind_dev.postgres import binaries
from tests.compat.released.compare import FOLDER
from tests.docs.pages import find_blocks
from tests.rescind.ledger.postgres import Server
from tests.rescind.ledger.test_roles import PROBES, create_admin, list_access

pytestmark = pytest.mark.release

INSTALL = "import sys, rescind.ledger as l; l.install(sys.argv[1], readers=[sys.argv[2]])"


def run_step(admin_dsn: str) -> subprocess.CompletedProcess[str]:
    script = dict(find_blocks("OLDER-RELEASES.md", "file"))["separate.sh"]
    path = os.pathsep.join((str(Path(sys.executable).parent), str(binaries()), os.environ["PATH"]))
    environment = os.environ | {"PATH": path, "ADMIN_DSN": admin_dsn}
    return subprocess.run(["sh", "-ec", script], env=environment, capture_output=True, text=True, check=False)


@pytest.mark.parametrize("kind", ["createrole", "superuser"])
def test_step_ends_the_access_of_the_other_ledgers_logins(kind: str, tmp_path: Path) -> None:
    with Server() as server:
        admins = {
            "my": create_admin(server, "my", kind),
            "other": create_admin(server, "other", "createrole"),
        }
        for name, dsn in admins.items():
            released = os.environ | {"PYTHONPATH": str(FOLDER / "rescind-0.4.0.zip")}
            subprocess.run(
                [sys.executable, "-c", INSTALL, dsn, f"{name}_reader"], env=released, cwd=tmp_path, check=True
            )
            with psycopg.connect(server.dsn()) as connection:
                connection.execute(f"create role {name}_worker login in role rescind_worker".encode())
        install(admins["my"])
        assert list_access(server, "my", "my") == set(PROBES)
        assert "other_worker" in asyncio.run(describe_shared_roles(server.dsn("my", "my_worker")))
        other_access = list_access(server, "other", "other")

        with psycopg.connect(server.dsn("my", "my_worker"), autocommit=True) as running_worker:
            with psycopg.connect(server.dsn("my", "other_worker")):
                assert "other_worker" in run_step(admins["my"]).stderr
            assert "worker" in list_access(server, "my", "other")
            for _ in range(2):
                assert (step := run_step(admins["my"])).returncode == 0, step.stderr
            running_worker.execute("select rescind.compare_sweep_count('namespace', null, true)")

        install(admins["my"])
        assert list_access(server, "my", "my") == set(PROBES)
        assert list_access(server, "my", "other") == set()
        assert list_access(server, "other", "other") == other_access
        assert asyncio.run(describe_shared_roles(server.dsn("my", "my_worker"))) is None
