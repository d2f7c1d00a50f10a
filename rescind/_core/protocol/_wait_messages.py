"""Tells the message of an attempt that only waits from an error, for logs and views.

An activity waits by failing, so that Temporal runs it again. For example, the undo of a bucket fails until the
provider's delay has passed, although the bucket is already deleted.
"""

from temporalio.exceptions import ApplicationErrorCategory

from rescind._core.contract import _sentences

_PREFIXES = (
    _sentences.RETRY_WAIT_PREFIX,
    _sentences.OUTCOME_WAIT_PREFIX,
    _sentences.UNDO_WAIT_PREFIX,
    _sentences.IN_FLIGHT_WAIT_PREFIX,
)


def is_wait_message(message: str | None) -> bool:
    """Return whether a message only says that its attempt waits for a request that may still take effect.

    A message that begins with a provider's error is no such message. The ledger puts the failure's type first.
    """
    return message is not None and message.removeprefix("InFlight: ").startswith(_PREFIXES)


def choose_category(message: str) -> ApplicationErrorCategory:
    """Return `BENIGN` for a wait, which the SDK then neither logs as a warning nor counts as a failed activity."""
    if is_wait_message(message):
        return ApplicationErrorCategory.BENIGN
    return ApplicationErrorCategory.UNSPECIFIED
