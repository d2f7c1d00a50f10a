"""The engine in RESCIND_DOCKER_SOCKET, for one test file at a time, and without the containers that a test left."""

import os
from collections.abc import Generator
from contextlib import AbstractContextManager, closing, contextmanager

import docker

from embedded.environment import SOCKET_VARIABLE
from tests.support.machine_lock import alone

ENGINE_SETTING = {name: value for name, value in os.environ.items() if name == SOCKET_VARIABLE and value}
"""Empty unless the tests were asked to use Docker. Add it to an isolated environment to pass that request on."""


def engine_alone() -> AbstractContextManager[None]:
    """Wait until no other test uses the engine: what compares the world sees every container of ours there."""
    return alone("engine")


@contextmanager
def none_stays(services: str | tuple[str, ...]) -> Generator[None]:
    """Have the engine alone, and remove the containers of services whose names begin like this, whatever happens."""
    with engine_alone():
        try:
            yield
        finally:
            _remove(services)


def _remove(services: str | tuple[str, ...]) -> None:
    for socket in ENGINE_SETTING.values():
        with closing(docker.DockerClient(base_url=f"unix://{socket.removeprefix('unix://')}")) as engine:
            ours = engine.containers.list(all=True, filters={"label": "rescind.service"}, ignore_removed=True)
            for container in ours:
                if container.labels["rescind.service"].startswith(services):
                    container.remove(force=True, v=True)
