"""Stand-ins of their own for the deployment's scripts, which create logins and namespaces."""

import os
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from embedded import Description, environment
from rescind_dev.postgres import binaries
from rescind_dev.temporal import find_program
from tests.support.stack_fixture import fresh_stack

DEPLOY = Path(__file__).parent.parent.parent / "deploy"


@pytest.fixture(scope="package")
def servers(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Description]:
    """A Temporal server and a PostgreSQL server on which nothing was set up."""
    directory = tmp_path_factory.mktemp("servers")
    with fresh_stack(directory) as started:
        yield started.description


@pytest.fixture
def surroundings(servers: Description) -> dict[str, str]:
    """The environment of a job: the stand-ins' addresses, and a PATH with `psql` and `temporal`."""
    return environment(servers) | {"PATH": build_job_path()}


def build_job_path() -> str:
    """Return a PATH with this environment's `python` and the development servers' `psql` and `temporal`."""
    directories = (Path(sys.executable).parent, binaries(), find_program(os.environ).path.parent)
    return os.pathsep.join([*map(str, directories), os.environ["PATH"]])
