"""Lists the email stored by the fake SMTP server."""

import email
import email.policy
import functools

from fastapi import APIRouter
from pydantic import BaseModel

from embedded.sandbox.answers import Stored

routes = APIRouter(tags=["mail"])


class Mail(BaseModel):
    """A stored email. The sender and recipients come from the envelope, and `at` is a Unix timestamp."""

    number: int
    at: float
    sender: str
    recipients: list[str]
    message_id: str
    subject: str
    headers: dict[str, str]
    text: str


@routes.get("/mails")
@routes.get("/admin/mails", include_in_schema=False)
async def list_mails(storage: Stored, message_id: str | None = None) -> list[Mail]:
    """List email, oldest first, optionally filtered by Message-ID."""
    rows = await storage.rows(
        "select number, extract(epoch from at)::float as at, sender, recipients, content from mail order by number"
    )
    mails = [_parse_mail(**row | {"recipients": tuple(row["recipients"])}) for row in rows]
    return [mail for mail in mails if message_id in (None, mail.message_id)]


@functools.lru_cache(maxsize=10_000)  # clients poll the whole list
def _parse_mail(number: int, at: float, sender: str, recipients: tuple[str, ...], content: bytes) -> Mail:
    message = email.message_from_bytes(content, policy=email.policy.default)
    body = message.get_body(("plain", "html"))
    return Mail(
        number=number,
        at=at,
        sender=sender,
        recipients=list(recipients),
        message_id=str(message.get("Message-ID", "")),
        subject=str(message.get("Subject", "")),
        headers={name: str(value) for name, value in message.items()},
        text=str(body.get_content()) if body else "",
    )
