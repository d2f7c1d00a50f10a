"""Compose's network for a Python process: service names resolve to loopback, and other hosts do not exist.

`ProcessRunner` copies this module into its virtual environment, where every interpreter calls `install` at startup.
"""

import socket
from pathlib import Path


def install(services: list[str], log: str) -> None:
    """Resolve the services, and write any other host to the log instead of resolving it."""
    resolve = socket.getaddrinfo

    def getaddrinfo(host, *args, **kwargs):
        name = host.decode() if isinstance(host, bytes) else host
        if name not in (*services, "127.0.0.1"):
            with Path(log).open("a") as file:
                file.write(f"{name}\n")
            raise socket.gaierror(socket.EAI_NONAME, f"{name} is not a service of docker-compose.yml")
        return resolve("127.0.0.1", *args, **kwargs)

    socket.getaddrinfo = getaddrinfo
