"""Sends one email per SMTP session, distinguishing "not sent" from "outcome unknown"."""

import re
import ssl
from contextlib import suppress
from email.headerregistry import Address as Header
from email.message import EmailMessage
from email.policy import SMTP as WIRE
from email.utils import format_datetime, localtime
from typing import Annotated, TypeAlias

import aiosmtplib
from pydantic import Field

from rescind import WhenNew, time_left
from rescind.evidence import NothingHappened, Refused
from rescind.evidence.smtp import proves, proves_unsent
from rescind.tools._settings import ToolSettings, build_settings_error, settings
from rescind.tools.smtp.address import encode_address

_SMTP_START_INPUT = 354
_SMTP_OK = 250
_STANDARD_PORTS = ("25", "465", "587")
_LEADING_DOT_PATTERN = re.compile(rb"(?m)^\.")


def _validate_subject(subject: str) -> None:
    """Raise ValueError if the subject contains a Unicode line break or a control character."""
    if len(subject.splitlines()) != 1 or any(char < " " and char != "\t" for char in subject):
        raise ValueError("the subject must be one line without control characters")


Subject: TypeAlias = Annotated[
    str,
    Field(pattern=r"^[^\r\n]+$", max_length=200, examples=["Your order is confirmed"]),
    WhenNew(_validate_subject),
]
"""A single-line email subject."""


async def identify_mail_server(_request: object) -> str:
    """Return the server's name. The standard ports differ only in TLS and login, so they count as one server."""
    server = settings().required("smtp").lower()
    host, _, port = server.rpartition(":")
    return f"the mail server {host if port in _STANDARD_PORTS else server}"


def build_message_id(key: str) -> str:
    """Return a Message-ID derived from the key, so that it is stable across attempts (RFC 5322, 3.6.4)."""
    return f"<{key}@{_get_sender().rpartition('@')[2]}>"


def _get_sender() -> str:
    try:
        return encode_address(settings().mail_sender)
    except ValueError as error:
        raise build_settings_error(f"RESCIND_MAIL_SENDER is invalid: {error}") from None


def build_email(
    key: str, to: str, subject: str, text: str, *, in_reply_to: str | None = None
) -> EmailMessage:
    """Build an email from the configured sender, optionally in reply to the Message-ID of an earlier one.

    The body is 7-bit, which every server accepts (RFC 6152, 3). Addresses may require SMTPUTF8 (RFC 6531).

    Raises:
        Refused: An address, the subject or the text is invalid.
    """
    sender = _get_sender()
    try:
        _validate_subject(subject)
        addresses = [encode_address(address) for address in (sender, to)]
        mail = EmailMessage(policy=WIRE.clone(cte_type="7bit", utf8=not "".join(addresses).isascii()))
        mail["Message-ID"] = build_message_id(key)
        mail["Date"] = format_datetime(localtime())
        mail["From"], mail["To"] = (Header("", *address.rsplit("@", 1)) for address in addresses)
        mail["Subject"] = subject
        mail["Auto-Submitted"] = "auto-generated"  # suppresses automatic replies (RFC 3834)
        if in_reply_to:
            mail["In-Reply-To"] = mail["References"] = in_reply_to
        mail.set_content(text)
    except ValueError as error:
        raise Refused(
            f"cannot build an email to {to!r} with the subject {subject!r}: {error}. Nothing was sent"
        ) from error
    return mail


async def send_via_smtp(mail: EmailMessage) -> None:
    """Send the email and return once the server has accepted it.

    The server has `mail_seconds` to reply to the final dot. It may already hold the message while it scans for viruses,
    so a short timeout causes duplicates (RFC 5321, 4.5.3.2.6).

    Raises:
        Refused: The email was not sent, and the failure is permanent.
        NothingHappened: The email was not sent, and a retry may succeed.
        aiosmtplib.SMTPException: The email was transmitted, but the server did not confirm it.
    """
    config = settings()
    server = config.required("smtp")
    client = _create_smtp_client(config, server)
    try:
        await _connect_and_send_envelope(client, mail, server)
        await _send_body(client, mail, server, min(config.mail_seconds, time_left()))
        with suppress(aiosmtplib.SMTPException, OSError):  # the server has already accepted the email
            await client.quit()
    finally:
        client.close()


async def _connect_and_send_envelope(client: aiosmtplib.SMTP, mail: EmailMessage, server: str) -> None:
    """Connect and send MAIL, RCPT and DATA. None of these can deliver a message."""
    sender, to = (mail[name].addresses[0].addr_spec for name in ("From", "To"))
    non_ascii = next((address for address in (sender, to) if not address.isascii()), None)
    try:
        await client.connect()
        if non_ascii:
            if client.is_ehlo_or_helo_needed:
                await client.ehlo()
            if not client.supports_extension("smtputf8"):
                raise _build_unsent_error(
                    f"the mail server {server} does not support non-ASCII addresses such as {non_ascii} (SMTPUTF8)",
                    try_again=False,
                )
        await client.mail(
            sender, encoding="utf-8", options=["SMTPUTF8", "BODY=8BITMIME"] if non_ascii else []
        )
        await client.rcpt(to, encoding="utf-8")
        reply = await client.execute_command(b"DATA")
        if reply.code != _SMTP_START_INPUT:
            raise aiosmtplib.SMTPDataError(reply.code, reply.message)
    except (aiosmtplib.SMTPException, OSError, ValueError) as error:
        # aiosmtplib passes on TLS and encoding errors.
        raise _build_session_error(server, error) from error


def _build_session_error(server: str, error: Exception) -> Refused | NothingHappened:
    # With implicit TLS, aiosmtplib wraps the error of the handshake.
    if any(isinstance(cause, ssl.SSLCertVerificationError) for cause in (error, error.__cause__)):
        return Refused(
            f"the certificate of the mail server {server} is not trusted: {error}. Nothing was sent. Correct the "
            "certificate, or name its authority's file in the worker's SSL_CERT_FILE"
        )
    if isinstance(error, aiosmtplib.SMTPException):
        try_again = proves_unsent(error).try_again
    else:
        try_again = isinstance(error, OSError)
    return _build_unsent_error(
        f"the session with the mail server {server} failed: {_format_smtp_error(error)}", try_again=try_again
    )


async def _send_body(client: aiosmtplib.SMTP, mail: EmailMessage, server: str, seconds: float) -> None:
    """Send the body and wait for the reply. `SMTP.data` is avoided because it applies the same timeout to DATA."""
    protocol = client.protocol
    if protocol is None or not client.is_connected:
        raise _build_unsent_error(f"the mail server {server} closed the connection", try_again=True)
    protocol.write(_LEADING_DOT_PATTERN.sub(b"..", mail.as_bytes()) + b".\r\n")
    reply = await protocol.read_response(timeout=seconds)
    if reply.code == _SMTP_OK:
        return
    error = aiosmtplib.SMTPDataError(reply.code, reply.message)
    evidence = proves(error)
    if evidence is None:
        raise error
    raise _build_unsent_error(
        f"the mail server {server} rejected the email: {_format_smtp_error(error)}",
        try_again=evidence.try_again,
    )


def _build_unsent_error(reason: str, *, try_again: bool) -> Refused | NothingHappened:
    message = f"{reason}. Nothing was sent"
    return NothingHappened(message) if try_again else Refused(message)


def _create_smtp_client(config: ToolSettings, server: str) -> aiosmtplib.SMTP:
    host, _, port = server.rpartition(":")
    password = config.smtp_password
    return aiosmtplib.SMTP(
        hostname=host.strip("[]"),
        port=int(port),
        timeout=min(config.http_seconds, time_left()),
        use_tls=config.smtp_tls,
        start_tls=True if config.smtp_username and not config.smtp_tls else None,
        username=config.smtp_username,
        password=password.get_secret_value() if password else None,
    )


def _format_smtp_error(error: Exception) -> str:
    if isinstance(error, aiosmtplib.SMTPResponseException):
        return f"{error.code} {error.message}"
    return str(error) or type(error).__name__
