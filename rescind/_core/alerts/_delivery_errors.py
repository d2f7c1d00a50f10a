"""What Rescind says about an alert URL that cannot be used, or whose server did not accept an alert."""

from datetime import timedelta

OTHER_PAGER_ADVICE = (
    "Use an https:// endpoint at which you can map Rescind's JSON fields to the pager's, or pass a channel object that "
    "calls its API (see docs/monitoring.md)"
)


class DeliveryError(Exception):
    """A URL cannot be used, or its server did not accept an alert. The message has no part of the URL."""

    def __init__(self, cause: str, retry_after: timedelta | None = None) -> None:
        super().__init__(cause)
        self.retry_after = retry_after
