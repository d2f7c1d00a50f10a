"""Tool that sends an email. An email cannot be recalled, so the request specifies what the undo does."""

from datetime import timedelta
from typing import Annotated, Literal

import aiosmtplib
from pydantic import Field
from temporalio import activity

from rescind import Call, Receipt, Repeat, Request, Restoration, Result, Risk, Tool
from rescind.evidence import NothingHappened, Refused, Unproven
from rescind.evidence.smtp import proves
from rescind.tools.smtp._client import (
    Subject,
    build_email,
    build_message_id,
    identify_mail_server,
    send_via_smtp,
)
from rescind.tools.smtp.address import Address

_SEND_TIMEOUT = timedelta(minutes=11)
"""Ten minutes for the reply to the final dot, plus one for the rest of the SMTP session."""


class SendEmail(Request):
    """Send a plain-text email to one recipient.

    Attributes:
        to: Recipient address.
        subject: Subject line.
        text: Message body.
        on_undo: `correct` sends a follow-up correction. `leave` makes the step irreversible: if a later step fails,
            an operator is notified that the email was not undone. It needs approval if a model chooses it.
        correction: Body of the correction. The default states that the original email no longer applies.
    """

    to: Address
    subject: Subject
    text: Annotated[str, Field(min_length=1, max_length=100_000)]
    on_undo: Literal["correct", "leave"] = "correct"
    correction: Annotated[str, Field(min_length=1, max_length=100_000)] | None = None


class Email(Result):
    """An email accepted by the mail server."""

    message_id: str
    to: str


@activity.defn
async def send_email(call: Call[SendEmail]) -> Email:
    """Send the email once. If the server does not reply to the final dot, the outcome is unknown."""
    request = call.request
    email_id = build_message_id(call.key)
    try:
        await send_via_smtp(build_email(call.key, request.to, request.subject, request.text))
    except aiosmtplib.SMTPException as error:
        raise SentUnproven(
            f"the email to {request.to} was transmitted, but the mail server did not confirm it: {error}. It may still "
            f"be delivered. Search the mail server's log for the Message-ID {email_id}"
        ) from error
    return Email(message_id=email_id, to=request.to)


@activity.defn
async def correct_email(receipt: Receipt[SendEmail, Email]) -> Restoration:
    """Send a correction in reply to the original email.

    Raises:
        Unproven: The server did not confirm the correction. It may be delivered, so it is not resent automatically.
    """
    request = receipt.call.request
    sent = receipt.result
    text = request.correction or (
        f"Our email with the subject “{request.subject}” no longer applies. We apologize for the inconvenience."
    )
    subject = f"Correction: {request.subject}"[:200]
    email_id = build_message_id(receipt.call.undo_key)
    try:
        await send_via_smtp(
            build_email(receipt.call.undo_key, sent.to, subject, text, in_reply_to=sent.message_id)
        )
    except (Refused, NothingHappened) as error:
        raise type(error)(
            f"the email {sent.message_id} to {sent.to} was sent, but its correction was not: {error}"
        ) from error
    except aiosmtplib.SMTPException as error:
        raise Unproven(
            f"the email {sent.message_id} to {sent.to} was sent. Its correction was transmitted, but the mail server "
            f"did not confirm it: {error}. It may still be delivered. Search the mail server's log for the Message-ID "
            f"{email_id}; a retry sends it again"
        ) from error
    return Restoration.residue(
        f"the email {sent.message_id} to {sent.to} was sent, followed by the correction {email_id}"
    )


class SentUnproven(Exception):
    """The email was transmitted but not confirmed, so it may or may not be delivered."""


SEND_EMAIL: Tool[SendEmail, Email] = Tool(
    name="email.send",
    description="Send an email. It stays with its recipient, so the undo sends a correction.",
    forward=send_email,
    compensate=correct_email,
    system=identify_mail_server,
    is_reversible=True,
    risk=Risk.MEDIUM,
    stands_if=("on_undo", "leave"),
    repeat=Repeat.NEVER,  # SMTP has no lookup
    timeout=_SEND_TIMEOUT,
    undo_timeout=_SEND_TIMEOUT,
    classify_error=proves,
)
