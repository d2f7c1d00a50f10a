"""A proxy that requires a client certificate, in front of Temporal's dev server, which has no TLS."""

import asyncio
import ssl
from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager, suppress
from datetime import UTC, datetime, timedelta
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat
from temporalio.client import TLSConfig

SERVER_NAME = "temporal.test"


def create_certificate(name: str) -> tuple[bytes, bytes]:
    """Return a self-signed certificate and its key."""
    key, now = ec.generate_private_key(ec.SECP256R1()), datetime.now(UTC)
    subject = x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, name)])
    certificate = (
        x509.CertificateBuilder(subject, subject, key.public_key(), x509.random_serial_number())
        .not_valid_before(now - timedelta(hours=1))
        .not_valid_after(now + timedelta(hours=1))
        .add_extension(x509.SubjectAlternativeName([x509.DNSName(name)]), critical=False)
        .sign(key, hashes.SHA256())
    )
    return certificate.public_bytes(Encoding.PEM), key.private_bytes(
        Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()
    )


class TlsProxy:
    """Accepts the client certificates that it has issued and not revoked."""

    def __init__(self, upstream: str, folder: Path) -> None:
        self.address = ""
        self._host, _, self._port = upstream.rpartition(":")
        self._certificate, key = create_certificate(SERVER_NAME)
        self._file = folder / "server.pem"
        self._file.write_bytes(self._certificate + key)
        self._trusted: dict[str, bytes] = {}
        self._open: list[tuple[str, asyncio.StreamWriter]] = []

    def issue(self, name: str) -> TLSConfig:
        """Return the settings of a client with a new certificate."""
        self._trusted[name], key = create_certificate(name)
        return TLSConfig(
            server_root_ca_cert=self._certificate,
            domain=SERVER_NAME,
            client_cert=self._trusted[name],
            client_private_key=key,
        )

    def revoke(self, name: str) -> None:
        """Close a certificate's connections, and fail its handshakes from now on."""
        del self._trusted[name]
        for owner, writer in self._open:
            if owner == name:
                writer.transport.abort()

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        """Terminate TLS on one connection and pass it on."""
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(self._file)
        context.load_verify_locations(cadata=b"".join([self._certificate, *self._trusted.values()]).decode())
        context.set_alpn_protocols(["h2"])
        context.verify_mode = ssl.CERT_REQUIRED
        try:
            await writer.start_tls(context)
        except OSError:
            writer.transport.abort()
            return
        [(_, name)] = writer.get_extra_info("peercert")["subjectAltName"]
        responses, requests = await asyncio.open_connection(self._host, int(self._port))
        self._open += [(name, writer), (name, requests)]
        await asyncio.gather(_copy(reader, requests), _copy(responses, writer))

    def close(self) -> None:
        """Close all connections."""
        for name in list(self._trusted):
            self.revoke(name)


async def _copy(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    with suppress(OSError):
        while data := await reader.read(65_536):
            writer.write(data)
            await writer.drain()
    writer.transport.abort()


@asynccontextmanager
async def run_tls_proxy(upstream: str, folder: Path) -> AsyncGenerator[TlsProxy]:
    """Run a proxy on loopback."""
    proxy = TlsProxy(upstream, folder)

    class Paused(asyncio.StreamReaderProtocol):
        def connection_made(self, transport) -> None:
            transport.pause_reading()  # the handshake must not be read as data
            super().connection_made(transport)

    loop = asyncio.get_running_loop()
    server = await loop.create_server(lambda: Paused(asyncio.StreamReader(), proxy.serve), "127.0.0.1", 0)
    proxy.address = "{}:{}".format(*server.sockets[0].getsockname())
    try:
        yield proxy
    finally:
        server.close()
        proxy.close()
