"""Before-image and failure handling shared by the container and ECS deployment tools."""

from collections.abc import Callable
from datetime import datetime

from pydantic import BaseModel, ConfigDict

from rescind.evidence import NothingHappened, Proves, Refused, classify_error


class DeploymentBeforeImage(BaseModel):
    """The state of a service before a deployment.

    Attributes:
        previous: The container ID or task definition that was running, if any.
        at: When the state was read. None if it was not recorded.
        images: The digests that image tags had resolved to, by container name. None if they are unknown.
        deployment: The ID of the ECS deployment that was running, if known.
    """

    model_config = ConfigDict(frozen=True)

    previous: str | None
    at: datetime | None = None
    images: dict[str, str] | None = None
    deployment: str | None = None


class Unhealthy(Exception):
    """The deployment failed, exited, or did not become healthy in time."""


class Unfinished(Exception):
    """The deployment stopped partway. The next attempt or the compensation deals with the partial changes."""


def roll_back_failed_deployment(
    message: str, error: Exception, proves: Proves, roll_back: Callable[[], object], *, restored_message: str
) -> Exception:
    """Roll back a failed deployment unless a request may still be in flight, and return the error to raise.

    Args:
        message: Description of the deployment.
        error: The failure. `Unhealthy` is not retried, because the result would be the same.
        proves: The client's error classifier.
        roll_back: Restores the previous revision and removes the new one.
        restored_message: Describes the state after a successful rollback.

    Returns:
        `NothingHappened` or `Refused` after a complete rollback, otherwise `Unfinished`.
    """
    evidence = classify_error(error, proves)
    message = f"{message} failed: {error}"
    if not (isinstance(error, Unhealthy) or evidence.nothing_happened):
        return Unfinished(f"{message}. A lookup will determine which changes were applied")
    try:
        roll_back()
    except Exception as rollback_error:  # noqa: BLE001  (any error leaves the partial deployment in place)
        return Unfinished(f"{message}. The rollback also failed ({rollback_error}) and will be retried")
    retry = evidence.try_again and not isinstance(error, Unhealthy)
    message = f"{message}. {restored_message}"
    return NothingHappened(message, retry_after=evidence.retry_after) if retry else Refused(message)
