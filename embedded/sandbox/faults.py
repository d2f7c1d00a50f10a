"""Fault types and fault plans, shared by the HTTP, SMTP and Stripe fakes."""

import re
from enum import StrEnum
from typing import Any

from pydantic import BaseModel, ConfigDict, Field

HEADER = "sandbox-fault"  # the value is a fault's name, or "late; seconds=3"
BALLAST = "x" * 3_000_000


class Fault(StrEnum):
    """A fault injected into one call."""

    REFUSE = "refuse"
    """No effect. Permanent rejection: 403, or SMTP 550."""
    UNAVAILABLE = "unavailable"
    """No effect. 503 with Retry-After, or SMTP 451."""
    THROTTLED = "throttled"
    """No effect. 429 with Retry-After, or SMTP 421 and a closed connection."""
    DROP_BEFORE = "drop_before"
    """No effect. Drops the connection without a response."""
    HANG = "hang"
    """No effect. Hangs until the client disconnects."""
    ERROR_BEFORE = "error_before"
    """No effect, but an ambiguous 503. Stripe sends a 500, which it stores under the idempotency key."""
    ERROR_AFTER = "error_after"
    """Takes effect, then responds like `ERROR_BEFORE`. SMTP replies 451 with no effect (RFC 5321, 4.2.5)."""
    DROP_AFTER = "drop_after"
    """Takes effect, then drops the connection without a response."""
    FORGET = "forget"
    """Like `DROP_AFTER`, and Stripe expires the key as it does after a day. Other providers never expire keys."""
    SLOW = "slow"
    """Takes effect, then delays the response by `seconds`."""
    HANG_AFTER = "hang_after"
    """Takes effect, then never responds."""
    LATE = "late"
    """Takes effect `seconds` after the client disconnects."""
    GARBAGE = "garbage"
    """Takes effect, then sends 200 with invalid JSON, or an invalid SMTP reply."""
    NO_HTTP = "no_http"
    """Takes effect, then sends invalid HTTP. For SMTP, the same as `GARBAGE`."""
    HUGE = "huge"
    """Takes effect, then pads the response with 3 MB."""
    STALE = "stale"
    """Reads return the state of `seconds` ago. Writes are unaffected."""

    @property
    def acts(self) -> bool:
        """Whether a call with this fault eventually takes effect."""
        return self not in _NO_EFFECT_FAULTS


_NO_EFFECT_FAULTS = frozenset(
    {
        *(
            Fault.REFUSE,
            Fault.UNAVAILABLE,
            Fault.THROTTLED,
            Fault.DROP_BEFORE,
            Fault.ERROR_BEFORE,
            Fault.HANG,
        ),
        Fault.STALE,
    }
)


class Plan(BaseModel):
    """A rule that injects a fault into matching calls. The oldest matching plan wins."""

    model_config = ConfigDict(extra="forbid")
    operation: str = Field(
        pattern=r"^(\*|[a-z]+(\.[a-z_]+)?)$",
        description="`flights.book`, or a system such as `flights`, or `*`; GET /admin/operations lists them.",
    )
    fault: Fault
    calls: int | None = Field(
        1, ge=1, description="The next N matching calls; null means until it is deleted."
    )
    skip: int = Field(0, ge=0, description="Matching calls to serve before the first fault.")
    key: str | None = Field(None, description="Only calls with this idempotency key.")
    contains: str | None = Field(None, description="Only calls whose path or body contains this text.")
    seconds: float = Field(1.0, ge=0, le=600, description="The delay, staleness or Retry-After value.")
    among: list[Fault] = Field([], description="If set, `seed` picks each fault from this list.")
    chance: float = Field(1.0, gt=0, le=1, description="The probability that a matching call gets the fault.")
    seed: int = Field(0, description="Makes `chance` repeatable: the n-th match always has the same outcome.")


class KeptPlan(Plan):
    """A stored fault plan with its counters."""

    number: int
    matched: int = Field(description="Calls that matched so far.")
    used: int = Field(description="Faults injected so far.")


class Seen(BaseModel):
    """A call log entry. `status` and `acted` are set when the provider has handled the call."""

    number: int
    operation: str
    key: str | None
    call: str = Field(description="Method and path, or the mail command.")
    fault: Fault | None
    status: int | None = Field(description="The provider's actual status, whether or not the client got it.")
    acted: bool
    under_way: bool
    at: float


class Meeting(BaseModel):
    """The fault selected for one call."""

    fault: Fault
    seconds: float = 1.0


Row = dict[str, Any]


def told(value: str) -> Meeting:
    """Parse a fault header such as `late; seconds=3`. Raise ValueError if it is invalid."""
    name, _, rest = value.partition(";")
    seconds = re.fullmatch(r"\s*seconds=(\d+(\.\d+)?)\s*", rest) if rest else None
    if rest and not seconds:
        raise ValueError(f"{rest.strip()!r} is not of the form seconds=1.5")
    return Meeting(fault=Fault(name.strip()), seconds=float(seconds[1]) if seconds else 1.0)
