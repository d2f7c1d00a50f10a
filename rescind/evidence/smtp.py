"""What aiosmtplib's errors prove: nothing is delivered before the final dot is answered by a yes, or not at all.

Sources: RFC 5321, 4.2.1 (4yz: try again; 5yz: do not), 4.2.5 (a server that has answered 4yz or 5yz to the final dot
must not deliver the message) and 4.5.3.2.6 (whoever does not wait for that answer makes duplicates); RFC 1047 (a
server may have the message although its reply was lost).
"""

import aiosmtplib

from rescind.evidence._classification import NOTHING, REFUSED, Evidence

_BEFORE_THE_MESSAGE = (
    aiosmtplib.SMTPConnectError,  # refused, no such name, no greeting, or one that says no
    aiosmtplib.SMTPHeloError,
    aiosmtplib.SMTPAuthenticationError,
    aiosmtplib.SMTPSenderRefused,
    aiosmtplib.SMTPRecipientRefused,
    aiosmtplib.SMTPRecipientsRefused,
    aiosmtplib.SMTPNotSupported,
)


def proves(error: BaseException) -> Evidence | None:
    """What an error of aiosmtplib proves wherever in the session it came; None is nothing.

    A refusal proves that the message is not delivered, whether DATA or the final dot was answered by it.
    """
    if isinstance(error, aiosmtplib.SMTPDataError):
        return proves_unsent(error) if 400 <= error.code < 600 else None
    return proves_unsent(error) if isinstance(error, _BEFORE_THE_MESSAGE) else None


def proves_unsent(error: aiosmtplib.SMTPException) -> Evidence:
    """What an error proves that came before the message was sent: always that nothing happened."""
    if isinstance(error, aiosmtplib.SMTPNotSupported):
        return REFUSED
    return REFUSED if any(500 <= code < 600 for code in _codes(error)) else NOTHING


def _codes(error: aiosmtplib.SMTPException) -> list[int]:
    if isinstance(error, aiosmtplib.SMTPRecipientsRefused):
        return [each.code for each in error.recipients]
    return [error.code] if isinstance(error, aiosmtplib.SMTPResponseException) else []
