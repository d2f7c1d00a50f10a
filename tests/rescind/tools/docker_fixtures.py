"""A Docker engine of these tests' own, an image made of one static program, and a full snapshot."""

import contextlib
import io
import tarfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any, cast

import docker
import pytest

from tests.support.private_docker import own_engine, remove_containers, why_no_engine

BUSYBOX = Path("/bin/busybox")
IMAGE = "rescind-test:1"


@pytest.fixture(scope="package")
def docker_host() -> Iterator[str]:
    """The address of an engine that nobody else uses; skipped where none can be started."""
    if why := why_no_engine() or ("" if BUSYBOX.exists() else "Debian's busybox-static is missing"):
        pytest.skip(why)
    with own_engine() as host:
        with contextlib.closing(docker.DockerClient(base_url=host, timeout=60)) as client:
            client.api.import_image_from_data(_root(), repository="rescind-test", tag="1")
        yield host


@pytest.fixture
def client(docker_host: str, monkeypatch: pytest.MonkeyPatch) -> Iterator[docker.DockerClient]:
    """A client of the engine, which the tools use too; every container is removed afterwards."""
    monkeypatch.setenv("RESCIND_DOCKER_HOST", docker_host)
    with contextlib.closing(docker.DockerClient(base_url=docker_host, timeout=30)) as client:
        yield client
    remove_containers(docker_host)


def snapshot(client: docker.DockerClient) -> dict[str, Any]:
    """Every container by its id with its state, and every volume."""
    listed = cast("list[dict[str, Any]]", client.api.containers(all=True))
    found: dict[str, Any] = {
        each["Id"]: (each["Names"], each["Image"], each["State"], each["Labels"], each["Command"])
        for each in listed
    }
    found["volumes"] = sorted(each.name for each in client.volumes.list())
    return found


def _root() -> bytes:
    out = io.BytesIO()
    with tarfile.open(fileobj=out, mode="w") as tar:
        tar.add(BUSYBOX, "bin/busybox")
    return out.getvalue()
