"""Email tool.

A step's system is the mail server's host and port. The login may change, and the ports 25, 465 and 587 count as one.

A failure before the message is transmitted has no effect. An untrusted certificate fails the step immediately; to trust
your own certificate authority, set `SSL_CERT_FILE` on the worker. A correction is resent, with the same Message-ID,
only after a worker crash or an operator's `retry`.

By default, the undo sends a correction in the same thread and reports residue. With `on_undo="leave"`, a later failure
causes a critical alert instead.

SMTP has no lookup. If the mail server does not confirm a message within ten minutes, Rescind cannot know whether it was
sent, and alerts an operator. It sends neither a copy nor a correction, and rolls back the other steps unless the saga
is past its pivot. Search the server's log for the Message-ID, which starts with the step's key. Bounces are not
detected.
"""

from rescind.tools._packages import guard_imports

with guard_imports(__name__):
    from rescind.tools.smtp._client import Subject, build_email, send_via_smtp
    from rescind.tools.smtp.address import Address, encode_address
    from rescind.tools.smtp.send import SEND_EMAIL, Email, SendEmail, SentUnproven, correct_email, send_email

__all__ = [
    "SEND_EMAIL",
    "Address",
    "Email",
    "SendEmail",
    "SentUnproven",
    "Subject",
    "build_email",
    "correct_email",
    "encode_address",
    "send_email",
    "send_via_smtp",
]
