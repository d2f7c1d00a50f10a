"""Selects the container provider: fake ECS, unless RESCIND_DOCKER_SOCKET names a Docker engine."""

import stat
from collections.abc import Mapping
from pathlib import Path

from embedded.environment import SOCKET_VARIABLE
from embedded.state import ContainerProvider
from rescind_dev.errors import StandInError

SYSTEM = Path("/var/run/docker.sock")
"""The socket of the system-wide Docker engine. It is only ever suggested."""


def choose_provider(environment: Mapping[str, str], *, system: Path = SYSTEM) -> ContainerProvider:
    """Return Docker if RESCIND_DOCKER_SOCKET is set, and build the demo images there. Otherwise open no socket.

    Ignores Docker contexts and DOCKER_HOST, and never pulls an image.

    Raises:
        StandInError: The engine does not respond, or the images cannot be built.
    """
    setting = environment.get(SOCKET_VARIABLE)
    if not setting:
        return ContainerProvider(name="ecs", why=f"fake; to use Docker, set {SOCKET_VARIABLE}={system}")
    from embedded.demo_image import EngineError, connected, make_images  # noqa: PLC0415 - Docker's client is slow

    socket = Path(setting.removeprefix("unix://")).absolute()
    try:
        with connected(socket) as client:
            problem = make_images(client)
    except EngineError as error:
        problem = str(error)
    if problem:
        raise StandInError(
            f"Cannot build the demo's image on the Docker engine at {socket}: {problem}. Nothing was started. Set "
            f"{SOCKET_VARIABLE} to the socket of a running engine, or unset it to deploy to the fake ECS."
        )
    return ContainerProvider(name="docker", why=f"{SOCKET_VARIABLE} is {socket}", socket=socket)


def sockets(environment: Mapping[str, str], *, system: Path = SYSTEM) -> list[Path]:
    """Return the local Docker sockets that exist, system-wide first, without opening them."""
    paths = [system]
    if runtime := environment.get("XDG_RUNTIME_DIR"):
        paths.append(Path(runtime) / "docker.sock")
    if home := environment.get("HOME"):
        paths += [
            Path(home) / ".docker" / "run" / "docker.sock",
            Path(home) / ".docker" / "desktop" / "docker.sock",
        ]
    return [path for path in paths if is_socket(path)]


def is_socket(place: Path) -> bool:
    """Return True if the path is an accessible Unix socket."""
    try:
        return stat.S_ISSOCK(place.stat().st_mode)
    except OSError:
        return False
