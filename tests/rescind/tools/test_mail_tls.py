"""A TLS handshake that fails precedes the envelope, so the email was not sent."""

import asyncio
import ssl
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

from rescind.evidence import NothingHappened, Refused
from rescind.tools.smtp import SendEmail, send_email
from tests.rescind.tools.fake_providers import make_call

pytestmark = pytest.mark.usefixtures("unconfigured")


def create_self_signed_context(file: Path) -> ssl.SSLContext:
    key, now, day = ec.generate_private_key(ec.SECP256R1()), datetime.now(UTC), timedelta(days=1)
    name, pem = x509.Name.from_rfc4514_string("CN=localhost"), serialization.Encoding.PEM
    builder = x509.CertificateBuilder(name, name, key.public_key(), 1, now - day, now + day)
    private = key.private_bytes(pem, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())
    file.write_bytes(builder.sign(key, hashes.SHA256()).public_bytes(pem) + private)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(file)
    return context


@pytest.mark.parametrize("is_implicit", [False, True], ids=["STARTTLS", "implicit"])
@pytest.mark.parametrize(("fault", "error"), [("self-signed", Refused), ("not TLS", NothingHappened)])
async def test_failed_handshake_has_no_effect(
    is_implicit: bool, fault: str, error: type[Exception], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    context, finished = create_self_signed_context(tmp_path / "server.pem"), asyncio.Event()

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        if not is_implicit:
            for reply in (b"220 ready\r\n", b"250-hello\r\n250 STARTTLS\r\n"):
                writer.write(reply)
                await reader.readline()
            writer.write(b"220 begin\r\n")
        with suppress(OSError):
            if fault == "self-signed":
                await writer.start_tls(context)
            else:
                await reader.read(1)
                writer.write(b"500 this is plain text\r\n")
        writer.close()
        finished.set()

    implicit_context = context if is_implicit and fault == "self-signed" else None
    async with await asyncio.start_server(serve, "127.0.0.1", 0, ssl=implicit_context) as server:
        monkeypatch.setenv("RESCIND_SMTP", f"127.0.0.1:{server.sockets[0].getsockname()[1]}")
        monkeypatch.setenv("RESCIND_SMTP_TLS", str(is_implicit))
        with pytest.raises(error):
            await send_email(make_call(SendEmail(to="ada@example.com", subject="x", text="x")))
        if not implicit_context:
            await finished.wait()
