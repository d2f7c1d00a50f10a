"""Email tool."""

from rescind.tools._packages import guard_imports

with guard_imports(__name__):
    from rescind.tools.smtp._client import Subject
    from rescind.tools.smtp.address import Address, encode_address
    from rescind.tools.smtp.send import SEND_EMAIL, Email, SendEmail, SentUnproven, correct_email, send_email

__all__ = [
    "SEND_EMAIL",
    "Address",
    "Email",
    "SendEmail",
    "SentUnproven",
    "Subject",
    "correct_email",
    "encode_address",
    "send_email",
]
