"""The environment of the `agent` command under `make up`: the local servers, and the user's own model.

The command calls a model and runs no tools. A provider's client may read any variable or configuration file, so this
module names what comes from the local services, and keeps everything else.
"""

import os
import re
from collections.abc import Iterator, Mapping
from contextlib import suppress
from urllib.request import getproxies

from embedded.environment import adopt, hosts_of, require_loopback
from embedded.errors import NotLoopbackError

_LOCAL_PREFIXES = ("RESCIND_", "TEMPORAL_", "PG")
_ENDPOINT_NAME = re.compile(r"BASE_URL|API_BASE|ENDPOINT")
_LOOPBACK_HOSTS = ("localhost", "127.0.0.1", "::1", "0.0.0.0")  # noqa: S104  (model servers print it as their address)


def restore_model_settings(shell: Mapping[str, str]) -> None:
    """Return an isolated process to the environment `shell`, except for Rescind's, Temporal's and libpq's settings."""
    local = {name: value for name, value in os.environ.items() if _is_local_setting(name)}
    adopt({name: value for name, value in shell.items() if not _is_local_setting(name)} | local)
    _bypass_proxy_on_loopback()


def _is_local_setting(name: str) -> bool:
    return name.upper().startswith(_LOCAL_PREFIXES)


def _bypass_proxy_on_loopback() -> None:
    """Exempt this machine from the proxy, which could not reach a model that runs here."""
    proxies = getproxies()
    exempt = proxies.pop("no", "")
    if not proxies or exempt == "*":  # urllib understands the wildcard only on its own
        return
    # On macOS, Python ignores the system's proxy as soon as `no_proxy` is set.
    os.environ.update({f"{scheme}_proxy": url for scheme, url in proxies.items()})
    hosts = dict.fromkeys([exempt, *_LOOPBACK_HOSTS, *_find_loopback_endpoints()])
    os.environ["NO_PROXY"] = os.environ["no_proxy"] = ",".join(filter(None, hosts))


def _find_loopback_endpoints() -> Iterator[str]:
    """Yield this machine's names in variables such as OPENAI_BASE_URL. httpx accepts no address range in `no_proxy`."""
    for name, value in os.environ.items():
        if _ENDPOINT_NAME.search(name) and value.startswith(("http://", "https://")):
            with suppress(NotLoopbackError):
                require_loopback(value)
                yield from hosts_of(value)
