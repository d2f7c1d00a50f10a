"""SMTP: the step that sends an email, implemented in `rescind/tools/smtp/send.py`.

- Activity: `send_email` sends the email at most once.
- Compensation: `correct_email` sends a correction in reply to it.
- Lookup: SMTP has none, so an operator decides about an unknown outcome.
"""

from rescind.tools.smtp import SEND_EMAIL, Address, SendEmail, correct_email, send_email

__all__ = ["SEND_EMAIL", "Address", "SendEmail", "correct_email", "send_email"]
