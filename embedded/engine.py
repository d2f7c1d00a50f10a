"""Selects the container provider: a local Docker engine if available, otherwise fake ECS."""

import stat
from collections.abc import Mapping
from pathlib import Path

from embedded.state import ContainerProvider

SYSTEM = Path("/var/run/docker.sock")
"""The socket of the system-wide Docker engine."""


def choose_provider(environment: Mapping[str, str], *, system: Path = SYSTEM) -> ContainerProvider:
    """Return Docker if a local engine has or can build the demo images, otherwise ECS.

    Ignores Docker contexts and DOCKER_HOST, and never pulls an image.
    """
    reasons: list[str] = []
    for socket in sockets(environment, system=system):
        from embedded.demo_image import EngineError, connected, make_images  # noqa: PLC0415 - Docker's client is slow

        try:
            with connected(socket) as client:
                missing = make_images(client)
        except EngineError as error:
            reasons.append(f"{socket}: {error}")
            continue
        if not missing:
            return ContainerProvider(name="docker", why=f"Docker is running at {socket}", socket=socket)
        reasons.append(f"{socket}: cannot build the demo image: {missing}")
    reason = "; ".join(reasons) or "no local Docker socket found"
    return ContainerProvider(name="ecs", why=reason)


def sockets(environment: Mapping[str, str], *, system: Path = SYSTEM) -> list[Path]:
    """Return the local Docker sockets that exist, system-wide first."""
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
