"""The errors of agent runs."""

from temporalio.exceptions import ApplicationError

from rescind._core.protocol._formatting import escape_control_characters
from rescind._core.saga._agent_frameworks import AGENT_STOP_ERRORS
from rescind.agents._payloads import AGENT_REFUSED
from rescind.plans._payloads import truncate_error


class CallFailed(Exception):
    """A tool call failed with no effect. Return the message to the model so that it can try something else."""


class GivenUp(ApplicationError):
    """The agent gave up or reached a limit. The saga undoes all of its steps."""

    _reply = ""

    def __init__(self, reason: str) -> None:
        super().__init__(f"the agent has given up: {reason}", type="GivenUp", non_retryable=True)


AGENT_STOP_ERRORS.add(f"{GivenUp.__module__}.{GivenUp.__qualname__}")


def make_given_up(reason: object) -> GivenUp:
    """Return the error for a reason that a model wrote."""
    return GivenUp(truncate_error(escape_control_characters(str(reason or "it gave no reason"))))


def make_unsuccessful_reply(reply: str, reason: str = "") -> GivenUp:
    """Return the error for a model that answered the user without reporting success."""
    error = make_given_up(reason or reply)
    error._reply = reply  # pyright: ignore[reportPrivateUsage]  # noqa: SLF001  (not part of the public class)
    return error


def get_reply(error: BaseException | None) -> str:
    """Return the model's unchanged answer to the user, or an empty string if the error is not one."""
    return error._reply if isinstance(error, GivenUp) else ""  # pyright: ignore[reportPrivateUsage]  # noqa: SLF001  (as above)


def agent_config_error(reason: str, remedy: str) -> ApplicationError:
    """Return the error for a misconfigured agent."""
    message = f"{reason}. The agent has started no step. {remedy}"
    return ApplicationError(message, type=AGENT_REFUSED, non_retryable=True)
