"""A snapshot of the demo's Docker containers."""

from collections.abc import Mapping
from typing import Any, cast

import docker
from pydantic import BaseModel, ConfigDict

from embedded.demo_image import IMAGE
from embedded.environment import SOCKET_VARIABLE

LABEL_PREFIX = "rescind"


class Container(BaseModel):
    """One container, running or not."""

    model_config = ConfigDict(frozen=True)
    image: str
    state: str
    labels: dict[str, str]


def read_containers(environment: Mapping[str, str]) -> dict[str, Container]:
    """Return the containers with a Rescind label or the demo image. Empty if Docker is not in use."""
    socket = environment.get(SOCKET_VARIABLE)
    if not socket:
        return {}
    client = docker.DockerClient(base_url=f"unix://{socket}")
    try:
        by_name: dict[str, Container] = {}
        entries = cast("list[dict[str, Any]]", client.api.containers(all=True))
        for entry in entries:
            labels: dict[str, str] = entry.get("Labels") or {}
            if entry["Image"].startswith(f"{IMAGE}:") or any(
                label.startswith(LABEL_PREFIX) for label in labels
            ):
                name = str(entry["Names"][0]).removeprefix("/")
                by_name[name] = Container(image=entry["Image"], state=entry["State"], labels=labels)
        return by_name
    finally:
        client.close()
