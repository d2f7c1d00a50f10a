"""Keeps steps undoable when a fake service starts on another port, since the tools record a system by its address."""

import hashlib
import json
from collections.abc import Iterable
from pathlib import Path

from pydantic import TypeAdapter

from embedded.state import Description
from rescind_dev import ports

_HISTORY = TypeAdapter(dict[str, list[int]])
_ACCOUNT = "123456789012"  # that of the fake AWS


def remember_ports(directory: Path, services: Iterable[str]) -> dict[str, list[int]]:
    """Add the ports of the last start to the saved ones, and return all ports that each service has had."""
    file, last = directory / "former-ports.json", ports.remembered(directory / "ports.json")
    try:
        history = _HISTORY.validate_json(file.read_bytes())
    except OSError, ValueError:
        history = {}
    for service in last.keys() & services:
        history[service] = sorted({*history.get(service, ()), last[service]})
    file.write_text(json.dumps(history, indent=2) + "\n")
    return history


def map_moved_systems(stack: Description, region: str) -> dict[str, str]:
    """Map the names that the fake services had on earlier ports to their current names."""
    return {
        old: new
        for service, former in stack.former_ports.items()
        for port in former
        for old, new in zip(
            _list_names(service, port, region),
            _list_names(service, stack.services[service].port, region),
            strict=True,
        )
        if old != new
    }


def _list_names(service: str, port: int, region: str) -> list[str]:
    """Return the names that the tools record. The format is stored, so it does not change."""
    address, aws = f"{ports.LOOPBACK}:{port}", f"localhost:{port}"
    digest = hashlib.sha256(address.encode()).hexdigest()[:12]
    return {
        "aws": [
            f"S3 at {aws}",
            *(f"{api} at {aws}, region {region}, account {_ACCOUNT}" for api in ("ECS", "EC2")),
        ],
        "sandbox": [
            f"the webhook host with the digest {digest}",
            *(f"{address}/{path}" for path in ("crm", "flights", "hotels", "payments", "sms")),
        ],
        "mail": [f"the mail server {address}"],
        "stripe": [],  # its account's ID is stored with its data
    }[service]
