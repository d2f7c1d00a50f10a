"""Reads docker-compose.yml as Compose would."""

import json
import re
from pathlib import Path
from typing import Any

import yaml

from embedded.environment import ADDRESSES, hosts_of

ROOT = Path(__file__).parents[2]
COMPOSE = ROOT / "docker-compose.yml"
INTERPOLATED = re.compile(r"\$\{(?P<name>[A-Z0-9_]+)(?::?-(?P<default>[^}]*))?\}")
# Each AWS service has its own endpoint, and no container has a Docker socket.
_NOT_FOR_WORKERS = (
    "RESCIND_LEDGER_ADMIN_DSN",
    "RESCIND_TEMPORAL_ADDRESS",
    "AWS_ENDPOINT_URL",
    "RESCIND_DOCKER_HOST",
)


def compose() -> dict[str, Any]:
    """The Compose file with its anchors merged and every variable at its default."""
    # As JSON: Compose replaces a variable inside a string, so that an empty one stays a string.
    text = json.dumps(yaml.safe_load(COMPOSE.read_text()))
    loaded: dict[str, Any] = json.loads(INTERPOLATED.sub(lambda found: found["default"] or "", text))
    return loaded


def services() -> dict[str, dict[str, Any]]:
    """The services that `docker compose up` starts."""
    return {name: service for name, service in compose()["services"].items() if "profiles" not in service}


def list_outside_providers(known: dict[str, dict[str, Any]]) -> list[str]:
    """The workers' variables that name a host outside `known`, or are unset and so leave the choice to a client."""
    variables = known["worker"]["environment"]
    outside = []
    for name in ADDRESSES:
        if name in _NOT_FOR_WORKERS:
            continue
        value = variables.get(name, "")
        addresses = json.loads(value).values() if value.startswith("{") else [value]
        hosts = [hosts_of(address) for address in addresses if not address.startswith("/")]
        if not all(found and set(found) <= known.keys() for found in hosts):
            outside.append(name)
    return outside
