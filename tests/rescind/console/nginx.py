"""Runs nginx as a TLS proxy in front of a console, with its default buffering and with compression."""

import os
import shutil
import socket
from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager
from pathlib import Path

from tests.rescind.sagas import eventually
from tests.support import forked
from tests.support.mutual_tls import create_certificate

NGINX = shutil.which("nginx", path=f"{os.environ['PATH']}:/usr/sbin")

_CONFIGURATION = """
daemon off;
master_process off;
pid nginx.pid;
events {{}}
http {{
    access_log off;
    gzip on;
    client_body_temp_path body;
    proxy_temp_path proxy;
    fastcgi_temp_path fastcgi;
    uwsgi_temp_path uwsgi;
    scgi_temp_path scgi;
    server {{
        listen 127.0.0.1:{port} ssl;
        ssl_certificate server.pem;
        ssl_certificate_key server.pem;
        location / {{
            proxy_pass http://127.0.0.1:{console_port};
            proxy_set_header Host $http_host;
            proxy_read_timeout {read_timeout}s;
        }}
    }}
}}
"""


@asynccontextmanager
async def run_nginx(folder: Path, console_port: int, *, read_timeout: int) -> AsyncGenerator[str]:
    """Yield the proxy's URL. Its certificate is self-signed."""
    with socket.create_server(("127.0.0.1", 0)) as free:
        port = free.getsockname()[1]
    (folder / "server.pem").write_bytes(b"".join(create_certificate("localhost")))
    configuration = folder / "nginx.conf"
    configuration.write_text(
        _CONFIGURATION.format(port=port, console_port=console_port, read_timeout=read_timeout)
    )
    process = forked.start([NGINX, "-p", folder, "-c", configuration, "-e", "stderr"], {})
    try:
        await eventually((folder / "nginx.pid").exists)  # it is written once the port is open
        yield f"https://127.0.0.1:{port}"
    finally:
        process.terminate()
        process.wait()
