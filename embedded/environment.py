"""Environment variables that point a process at the fake services and at no real ones."""

import ipaddress
import json
import os
import socket
from collections.abc import Generator, Mapping
from contextlib import contextmanager, suppress
from urllib.parse import urlsplit

from embedded.errors import NotLoopbackError
from embedded.moved_ports import map_moved_systems
from embedded.state import Description
from rescind_dev import postgres
from rescind_dev._docker import NO_DOCKER_HOST
from rescind_dev.isolated import isolated
from rescind_dev.settings import settings

REGION = "us-east-1"
SUBNET = "subnet-7ca94f3b0d4952379"
"""The fake ECS knows this subnet in every region. It is also the first default subnet of the fake EC2."""
AWS_SHOWN_WITHIN = 0.5
"""Seconds of AWS eventual consistency that the tools tolerate. Fake AWS is stale for half as long."""
REPEATABLE_READ = "&options=-c%20default_transaction_isolation%3Drepeatable%5C%20read"
"""An isolation level that some applications use. It hides writes committed while a tool waits for a lock."""
STRIPE_KEY = "sk_test_stand_in"
SOCKET_VARIABLE = "RESCIND_DOCKER_SOCKET"  # selects Docker as the container provider
_MOVED_VARIABLE = "RESCIND_MOVED_SYSTEMS"  # set only if a fake service has changed its port
# Variables that contain addresses, all validated by `require_stand_ins`.
ADDRESSES = (
    *("RESCIND_LEDGER_DSN", "RESCIND_LEDGER_ADMIN_DSN", "RESCIND_DATABASES", "RESCIND_TEMPORAL_ADDRESS"),
    *("TEMPORAL_ADDRESS", "RESCIND_GIT_REMOTES", "RESCIND_CHAT_WEBHOOKS", "RESCIND_S3_ENDPOINT"),
    *("RESCIND_ECS_ENDPOINT", "AWS_ENDPOINT_URL", "RESCIND_CRM_URL", "RESCIND_FLIGHTS_URL"),
    *("RESCIND_EC2_ENDPOINT", "RESCIND_SMS_URL", "RESCIND_PAYMENTS_URL", "RESCIND_WEBHOOKS"),
    *("RESCIND_FILE_ROOTS", "RESCIND_DOCKER_HOST"),  # paths, as git remotes may be
    *("RESCIND_HOTELS_URL", "RESCIND_SMTP", "RESCIND_STRIPE_API_BASE", "RESCIND_SANDBOX_ADMIN_URL"),
)
# `addresses` has values for these settings, but the user's own take precedence.
_DEFAULTED_SETTINGS = {"RESCIND_AWS_SHOWN_WITHIN", "RESCIND_MAIL_SENDER", _MOVED_VARIABLE}


def environment(stack: Description, base: Mapping[str, str] | None = None) -> dict[str, str]:
    """Return `base` (default: `os.environ`), with the fake services' addresses instead of real ones."""
    kept = isolated(os.environ if base is None else base, stack.directory)
    chosen = {name.upper() for name, value in kept.items() if value} & _DEFAULTED_SETTINGS
    if (moved := map_moved_systems(stack, REGION)) and _MOVED_VARIABLE in kept:
        with suppress(ValueError, TypeError):  # the worker explains an invalid value
            kept[_MOVED_VARIABLE] = json.dumps(json.loads(kept[_MOVED_VARIABLE]) | moved)
    return kept | {name: value for name, value in addresses(stack).items() if name not in chosen}


def addresses(stack: Description) -> dict[str, str]:
    """Return the environment variables that locate the fake services."""
    aws, sandbox = (f"http://{stack.services[name].address}" for name in ("aws", "sandbox"))
    temporal = stack.services["temporal"].address

    def database(user: str, name: str) -> str:
        return postgres.dsn(stack.services["postgres"].port, user, stack.password, name)

    socket, moved = stack.containers.socket, map_moved_systems(stack, REGION)
    return {
        **({SOCKET_VARIABLE: str(socket)} if socket else {}),
        **({_MOVED_VARIABLE: json.dumps(moved)} if moved else {}),
        **settings(stack),
        "RESCIND_DOCKER_HOST": f"unix://{socket}" if socket else NO_DOCKER_HOST,
        "RESCIND_DATABASES": json.dumps({"app": database("app", "app") + REPEATABLE_READ}),
        "RESCIND_TEMPORAL_ADDRESS": temporal,
        "RESCIND_GIT_REMOTES": json.dumps({"app": str(stack.directory / "git" / "app.git")}),
        "RESCIND_CHAT_WEBHOOKS": json.dumps({"ops": f"{sandbox}/hook/ops"}),
        "RESCIND_OPERATIONS_WEBHOOK": "ops",
        "RESCIND_OPERATIONS_ADDRESS": "operations@example.com",
        "RESCIND_MAIL_SENDER": "orders@example.com",
        "RESCIND_CRM_URL": f"{sandbox}/crm",
        "RESCIND_FLIGHTS_URL": f"{sandbox}/flights",
        "RESCIND_HOTELS_URL": f"{sandbox}/hotels",
        "RESCIND_SMS_URL": f"{sandbox}/sms",
        "RESCIND_PAYMENTS_URL": f"{sandbox}/payments",
        "RESCIND_WEBHOOKS": json.dumps({"ops": f"{sandbox}/webhooks/ops"}),
        "RESCIND_FILE_ROOTS": json.dumps({"app": str(stack.directory / "files" / "app")}),
        "RESCIND_SMTP": stack.services["mail"].address,
        "RESCIND_STRIPE_API_BASE": f"http://{stack.services['stripe'].address}",
        "RESCIND_STRIPE_API_KEY": STRIPE_KEY,
        "RESCIND_SANDBOX_ADMIN_URL": f"{sandbox}/admin",
        "RESCIND_S3_ENDPOINT": aws,
        "RESCIND_ECS_ENDPOINT": aws,
        "RESCIND_ECS_SUBNETS": SUBNET,
        "RESCIND_EC2_ENDPOINT": aws,
        "RESCIND_AWS_SHOWN_WITHIN": str(AWS_SHOWN_WITHIN),
        "AWS_ENDPOINT_URL": aws,
        "AWS_ACCESS_KEY_ID": "stand-in",
        "AWS_SECRET_ACCESS_KEY": "stand-in",
        "AWS_REGION": REGION,
        "AWS_DEFAULT_REGION": REGION,
    }


@contextmanager
def only(settings: Mapping[str, str]) -> Generator[None]:
    """Replace the process environment with `settings` inside the block. Not thread-safe."""
    before = dict(os.environ)
    adopt(settings)
    try:
        yield
    finally:
        adopt(before)


def adopt(settings: Mapping[str, str]) -> None:
    """Replace the process environment with `settings`."""
    for name in os.environ.keys() - settings.keys():
        del os.environ[name]
    os.environ.update(settings)


def require_stand_ins(settings: Mapping[str, str]) -> None:
    """Raise `NotLoopbackError` if any address in `settings` is not local."""
    for name in ADDRESSES:
        value = settings.get(name)
        if not value:
            continue
        by_alias = json.loads(value) if value.startswith("{") else {"": value}
        for alias, address in by_alias.items():
            require_loopback(address, name=f"{name}[{alias}]" if alias else name)


def require_loopback(address: str, *, name: str = "The address") -> None:
    """Raise `NotLoopbackError` unless the URL, DSN, `host:port` or path is local.

    A host must resolve, and only to loopback addresses.
    """
    if address.startswith("/"):
        return
    try:
        hosts = hosts_of(address)
    except Exception as error:  # noqa: BLE001 - any parse error rejects the address
        raise NotLoopbackError(name, address, f"it cannot be parsed ({error})") from None
    if not hosts:
        raise NotLoopbackError(name, address, "it names no host")
    for host in hosts:
        if not host.startswith("/"):
            check_host(name, address, host)


def hosts_of(address: str) -> list[str]:
    """Return the hosts and socket directories in an address. DSNs are parsed by libpq."""
    if "=" in address.partition("://")[0] or address.startswith(("postgresql://", "postgres://")):
        from psycopg.conninfo import conninfo_to_dict  # noqa: PLC0415 - slow, and every fake service imports this

        parameters = conninfo_to_dict(address)
        host_lists = [str(parameters.get(key) or "") for key in ("host", "hostaddr")]
        return [host for hosts in host_lists for host in hosts.split(",") if host]
    parts = urlsplit(address if "://" in address else f"//{address}")
    if parts.scheme in ("file", "unix") and not parts.netloc:
        return [parts.path]
    host_port = parts.netloc.rpartition("@")[2]
    host = host_port[1:].partition("]")[0] if host_port.startswith("[") else host_port.partition(":")[0]
    return [host] if host else []


def check_host(name: str, address: str, host: str) -> None:
    """Raise `NotLoopbackError` unless `host` resolves only to loopback addresses."""
    try:
        resolved = {str(entry[4][0]) for entry in socket.getaddrinfo(host, None)}
    except OSError, UnicodeError:
        raise NotLoopbackError(name, address, f"{host} does not resolve") from None
    remote = sorted(ip for ip in resolved if not ipaddress.ip_address(ip.partition("%")[0]).is_loopback)
    if remote:
        raise NotLoopbackError(name, address, f"{host} is {', '.join(remote)}, not this machine's loopback")
