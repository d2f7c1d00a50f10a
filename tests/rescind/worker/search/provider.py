"""The provider with its true books, and the faults of its requests.

A call makes the requests `create` and `complete`, and a compensation makes `cancel` and `refund`. With a single
write, they make only `create` and `refund`.
"""

from collections import Counter
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from typing import NamedTuple

from tests.rescind.worker.search.declarations import Declaration, Shape
from tests.rescind.worker.search.script import Script


class Answer(NamedTuple):
    """How a call, a compensation or a lookup ends.

    Attributes:
        kind: `ok`, `partial`, an HTTP status, `timeout`, `disconnected`, or one of the activity's own errors: a
            retryable `error`, a non-retryable `final` one, or `declined`, which is listed in `rejected`. The worker may
            also be `killed`, and `endless` ends a life whose call would be retried for ever.
        payment: The ID of the payment that was made or found, or the plan that was read.
        requests: The name and the answer of each request, if they go through an HTTP client that a worker can watch.
    """

    kind: str
    payment: str | None = None
    requests: tuple[tuple[str, str], ...] = ()


class Fault(NamedTuple):
    """What a request gets, whether its write is made, and whether that happens `once`, for a `while` or `forever`."""

    answer: str
    writes: bool = False
    lasts: str = "once"


FAULTS = {
    "request-lost": Fault("timeout"),
    "response-lost": Fault("timeout", writes=True),
    "late": Fault("timeout"),
    "disconnected": Fault("disconnected", writes=True),
    "killed-before": Fault("killed"),
    "killed-after": Fault("killed", writes=True),
    "401": Fault("401"),
    "429": Fault("429"),
    "500": Fault("500", writes=True),
    "502": Fault("502", writes=True),
    "503": Fault("503", writes=True),
    "decline": Fault("400", lasts="while"),
    "403s": Fault("403", lasts="while"),
    "429s": Fault("429", lasts="while"),
    "500s": Fault("500", lasts="while"),
    "503s": Fault("503", lasts="while"),
    "504s": Fault("504", writes=True, lasts="while"),
    "blackout": Fault("timeout", writes=True),  # Every request and lookup then gets 500s.
    "broken-before": Fault("error", lasts="forever"),
    "broken-after": Fault("error", writes=True, lasts="forever"),
}

_COMMON_FAULTS = (
    *("request-lost", "response-lost", "late", "killed-before", "killed-after"),
    *("429", "decline", "429s", "500s", "blackout"),
)
_ENDLESS_FAULTS = ("broken-before", "broken-after")
_LONE_CALL_FAULTS = ("disconnected", "502", "503", "503s", "504s", *_ENDLESS_FAULTS)
_REFUSALS = {"409": "409", "exists": "final", "listed-exists": "declined"}

OLD_PLAN, NEW_PLAN, OUTSIDE_PLAN = "free", "pro", "team"
"""A setter's values. An active payment stands for the new one."""

_LATE_SECONDS = 20
"""A late request arrives within the delay that the manual assumes."""

_OUTAGE_CALLS, _OUTAGE_SECONDS = 5, 360
"""Unlimited retries reach no operator, so their outage ends after this many further calls, or this time."""

_ENDLESS_CALLS = 12
"""With Temporal's default backoff, this many calls take well over five minutes."""


@dataclass
class Payment:
    """One effect. The lookup finds it while it is active."""

    id: str
    key: str | None = None
    is_complete: bool = True
    is_active: bool = True
    has_expired: bool = False
    refunds: int = 0


class _RequestFailed(Exception):
    def __init__(self, kind: str) -> None:
        self.kind = kind


class Provider:
    """Answers the activities of one life.

    Attributes:
        faults: The lasting fault of each request, and of `find`.
        moment: The latest event other than a lookup. A lookup's point is named after it, so that a version of Rescind
            that looks once more does not rename all later points.
        recovers_by_itself: An outage of the lookup ends without an operator.
        has_outside_plan: A setter has the value that somebody else has written.
    """

    def __init__(self, declaration: Declaration, shape: Shape, script: Script) -> None:
        self._declaration, self._shape, self._script = declaration, shape, script
        self.payments: list[Payment] = []
        self.faults: dict[str, Fault] = {}
        self.moment = "start"
        self.recovers_by_itself = self.has_outside_plan = False
        self._now = self._lookup_failed_at = 0.0
        self._counts = Counter[str]()
        self._requests: list[tuple[str, str]] = []
        self._refund_keys: set[str] = set()
        self._stored_errors: dict[tuple[str, str | None], str] = {}
        self._late_writes: list[tuple[float, Callable[[], object]]] = []

    def call(self, key: str | None) -> Answer:
        """Run the step's activity."""
        if self.mark_moment("call") > _ENDLESS_CALLS:
            return Answer("endless")
        if self.faults:
            self._counts["outage"] += 1
        if self._counts["outage"] > _OUTAGE_CALLS:
            self.end_outage()
        try:
            payment = self._request("create", key, lambda: self._create(key))
            if self._shape.writes != "one":
                self._request("complete", key, lambda: setattr(payment, "is_complete", True))
        except _RequestFailed as failure:
            return self._answer(failure.kind)
        return self._answer("ok", payment.id)

    def undo(self, payment: str | None, key: str | None) -> Answer:
        """Run the compensation. That of a setter receives a plan instead of a payment."""
        self.mark_moment("undo")
        is_by_order = self._declaration.provider == "named" or self._declaration.undo == "unsure"
        targets = [each for each in self.payments if is_by_order or payment in (None, each.id)]
        if self._declaration.provider == "counter":
            targets = self.payments[-1:]
        try:
            if self._declaration.provider == "setter":
                self._request("refund", key, lambda: self._set_plan(payment))
                return self._answer("ok")
            if self._shape.undo_writes == "two":
                self._request("cancel", key, lambda: self._cancel(targets))
            self._request("refund", key, lambda: self._refund(targets, key))
        except _RequestFailed as failure:
            return self._answer(failure.kind)
        return self._answer("ok")

    def _answer(self, kind: str, payment: str | None = None) -> Answer:
        """A single request shows nothing that its error does not, so only several are passed on."""
        requests, self._requests = tuple(self._requests), []
        is_http = self._shape.errors == "http" or "resends" in self._declaration.traits
        return Answer(kind, payment, requests if is_http and len(requests) > 1 else ())

    def find(self, key: str | None) -> Answer:
        """Run the lookup."""
        has_lasted = "find" in self.faults and self._now - self._lookup_failed_at > _OUTAGE_SECONDS
        if has_lasted and self.recovers_by_itself:
            self.end_outage()
        if "find" not in self.faults and self._script.disturb(f"find-after-{self.moment}", "down"):
            self._start_outage("find")
        if "find" in self.faults:
            return Answer("500")
        found = [each for each in self.payments if each.is_active and key in (None, each.key)]
        if not found:
            return Answer("ok")
        is_partial = self._shape.writes == "partial" and not found[-1].is_complete
        return Answer("partial" if is_partial else "ok", found[-1].id)

    def read_plan(self) -> Answer:
        """Run a setter's `state`, which fails as a lookup does."""
        kind = self.find(None).kind
        return Answer(kind, self.plan if kind == "ok" else None)

    @property
    def plan(self) -> str:
        if self.has_outside_plan:
            return OUTSIDE_PLAN
        return NEW_PLAN if any(each.is_active for each in self.payments) else OLD_PLAN

    def add_payment(self, key: str | None = None, *, is_complete: bool = True) -> Payment:
        """The ID looks generated, because Rescind compares only such results."""
        self.payments.append(Payment(f"p{len(self.payments) + 1}-7f3a", key, is_complete))
        return self.payments[-1]

    def mark_moment(self, event: str) -> int:
        """Return how often the event has now happened."""
        self._counts[event] += 1
        self.moment = f"{event}{self._counts[event]}"
        return self._counts[event]

    def advance_to(self, now: float) -> None:
        """Set the time, and apply the late requests that have arrived."""
        self._now = now
        while self._late_writes and self._late_writes[0][0] <= now:
            _, write = self._late_writes.pop(0)
            with suppress(_RequestFailed):
                write()

    def end_outage(self) -> None:
        self.faults = {name: fault for name, fault in self.faults.items() if fault.lasts == "forever"}
        self._counts["outage"] = 0

    def has_keys(self) -> bool:
        return bool(self._refund_keys) or any(payment.key for payment in self.payments)

    def forget_keys(self) -> None:
        self._refund_keys.clear()
        self._stored_errors.clear()
        for payment in self.payments:
            payment.key = None

    def _start_outage(self, *requests: str) -> None:
        self.faults |= dict.fromkeys(requests, FAULTS["500s"])
        self._lookup_failed_at = self._now

    def _request(self, name: str, key: str | None, write: Callable[[], Payment | None]) -> Payment | None:
        """Make a request as the client does, which may resend it once after a lost response."""
        try:
            return self._send(name, key, write)
        except _RequestFailed as failure:
            if "resends" not in self._declaration.traits or failure.kind not in (
                "timeout",
                "disconnected",
                "502",
                "504",
            ):
                raise
        return self._send(name, key, write)

    def _send(self, name: str, key: str | None, write: Callable[[], Payment | None]) -> Payment | None:
        try:
            result = self._serve(name, key, write)
        except _RequestFailed as failure:
            self._requests.append((name, failure.kind))
            raise
        self._requests.append((name, "200"))
        return result

    def _serve(self, name: str, key: str | None, write: Callable[[], Payment | None]) -> Payment | None:
        if stored := self._stored_errors.get((name, key)):
            raise _RequestFailed(stored)
        fault = self.faults.get(name) or self._choose_fault(name, write)
        if fault is None:
            return write()
        if fault.writes:
            with suppress(_RequestFailed):
                write()
        kind = self._translate_error(name, fault.answer)
        if "stores-errors" in self._declaration.traits and fault.answer in ("400", "500"):
            self._stored_errors[name, key] = kind
        raise _RequestFailed(kind)

    def _choose_fault(self, request: str, write: Callable[[], object]) -> Fault | None:
        if request in ("create", "complete"):
            name = self._script.disturb(request, *_COMMON_FAULTS, "500", alone=_LONE_CALL_FAULTS)
        elif self._shape.errors == "http":
            name = self._script.disturb(request, *_COMMON_FAULTS, "403s", alone=("401", "500"))
        else:  # As an activity's own error, a 401 or 403 would look the same as a 429.
            name = self._script.disturb(request, *_COMMON_FAULTS, alone=_ENDLESS_FAULTS)
        if name is None:
            return None
        if name == "late":
            self._late_writes.append((self._now + _LATE_SECONDS, write))
        elif name == "blackout":
            self._start_outage("create", "complete", "cancel", "refund", "find")
        elif FAULTS[name].lasts != "once":
            self.faults[request] = FAULTS[name]
        return FAULTS[name]

    def _translate_error(self, request: str, answer: str) -> str:
        """Return what the activity raises. After a write, a call or a `Tool` must not claim that nothing happened."""
        if self._shape.errors == "http" or answer not in ("400", "410", "429"):
            return answer
        if answer == "429":
            return "error"
        has_cancelled = request == "refund" and self._shape.undo_writes == "two"
        has_written = request == "complete" or (has_cancelled and "tool" in self._declaration.traits)
        return "final" if has_written else "declined"

    def _create(self, key: str | None) -> Payment:
        declaration, self.has_outside_plan = self._declaration, False
        if declaration.provider == "keys":
            same = [payment for payment in self.payments if payment.key == key]
        else:
            same = [payment for payment in self.payments if payment.is_active]
        refusals = [_REFUSALS[trait] for trait in declaration.traits if trait in _REFUSALS]
        if same and refusals:
            raise _RequestFailed(refusals[0])
        if same and declaration.is_idempotent:
            return same[0]
        return self.add_payment(key, is_complete=self._shape.writes == "one")

    def _set_plan(self, plan: str | None) -> None:
        if plan == NEW_PLAN:
            self._create(None)
        else:
            self._refund(self.payments, None)
        self.has_outside_plan = plan == OUTSIDE_PLAN

    def _cancel(self, payments: list[Payment]) -> None:
        for payment in payments:
            payment.is_active = False

    def _refund(self, payments: list[Payment], key: str | None) -> None:
        if key in self._refund_keys:
            return
        if any(payment.has_expired for payment in payments):
            raise _RequestFailed(self._translate_error("refund", "410"))
        if "strict" in self._declaration.traits and all(payment.refunds for payment in payments):
            raise _RequestFailed(self._translate_error("refund", "400"))
        self._cancel(payments)
        for payment in payments:
            payment.refunds = 1 if self._declaration.undoes_remainder else payment.refunds + 1
        if key:
            self._refund_keys.add(key)
