"""SMTP: the step that sends an email, implemented in `rescind/tools/smtp/send.py`."""

from activities._ready_made import use_tool
from rescind.tools import smtp
from rescind.tools.smtp import Address, SendEmail, correct_email, send_email

__all__ = ["SEND_EMAIL", "Address", "SendEmail"]

SEND_EMAIL = use_tool(
    smtp.SEND_EMAIL,
    forward=send_email,  # sends the email at most once
    compensate=correct_email,  # sends a correction in reply to it
    lookup=None,  # SMTP has none, so an operator decides about an unknown outcome
)
