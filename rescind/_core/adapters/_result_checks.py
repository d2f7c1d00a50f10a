"""Judges a call and its undo that returned: by `failed_if` and `undo_failed_if`, or by reading the `state`.

Only digests of the state are stored. They cannot show who made a change, so `state` turns on conflict detection.
`_setters.py` has the rules for a step that also declares `restores`.

- If the state changed during a call for which `failed_if` is true, the outcome is unknown.
- If it has changed since the call, or the undo does not change it, the step is escalated.
- If it is as before the call, no further compensation runs and the undo is `unverified`. A read can lag, so
  a call that seemed to change nothing is believed only once the provider's delay has passed. The undo waits within its
  attempt if it can, because other sagas then wait too, and cannot turn a call that changed nothing into a conflict.
- If the undo restores it, the undo is `exact` with `failed_if` and otherwise `unverified`. Any other new state is
  `residue`.
"""

import asyncio
import dataclasses
import hashlib
import json
import time
from collections import deque
from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping
from collections.abc import Set as AbstractSet
from contextlib import suppress
from typing import Any, NamedTuple, cast

from pydantic import BaseModel, JsonValue
from pydantic_core import to_jsonable_python
from temporalio import activity
from temporalio.exceptions import ActivityError, ApplicationError

from rescind._core._timings import TIMINGS
from rescind._core.adapters._activity_context import ReadDelays, get_current_attempt, get_explicit_undo
from rescind._core.adapters._application_calls import call_application
from rescind._core.adapters._encoding import encode_value, get_payload_converter
from rescind._core.adapters._functions import (
    AnyFunction,
    can_take_arguments,
    count_accepted_arguments,
    is_async,
)
from rescind._core.adapters._signature import AdaptedSignature, get_set_fields
from rescind._core.contract._errors import StepFailed, truncate_and_escape, truncate_text
from rescind._core.contract._models import Call, Grade, Receipt, Restoration, Unknown
from rescind.evidence import Conflict, NothingHappened, Refused, Unproven
from rescind.evidence._exception_utils import error_message, iter_causes

FailedIf = Callable[[Any], object]

# Histories store the first two, and before-images the third.
_FAILURE_TYPE = "ReturnedFailure"
_RETURNED_KEY = "returned"
_STATE_KEY = "rescind.state"

_MAX_QUOTED_CHARS = 1_000
RESOLVE_ADVICE = "Check the provider, undo by hand what the step left, and run `rescind resolve`"


class ReturnedFailure(ApplicationError, Refused):
    """A call or an undo returned a failure. The details carry the value, so that the caller still receives it."""

    def __init__(self, message: str, encoded: JsonValue) -> None:
        super().__init__(message, {_RETURNED_KEY: encoded}, type=_FAILURE_TYPE)


def make_undo_failure(message: str) -> Refused:
    """Return the error for a compensation that returned without undoing its step."""
    if explicit := get_explicit_undo():
        return ReturnedFailure(message, encode_value(explicit.result, get_payload_converter()))
    return Refused(message)


def quote_value(value: object) -> str:
    """Return a return value as text for an error message."""
    text = value if isinstance(value, str) and value else repr(value)
    return truncate_text(truncate_and_escape(text), _MAX_QUOTED_CHARS)


def find_returned_failure(error: BaseException) -> dict[str, JsonValue] | None:
    """Return the value that `failed_if` or `undo_failed_if` judged a failure, as a serialized result, or None.

    An undo's value comes in an `ActivityError`. A call's comes in `StepFailed`, and counts only if no attempt of the
    step had an effect.
    """
    has_value = error.absent if isinstance(error, StepFailed) else isinstance(error, ActivityError)
    if not has_value:
        return None
    for cause in iter_causes(error):
        if isinstance(cause, ApplicationError) and cause.type == _FAILURE_TYPE:
            details: Any = next(iter(cause.details), None)
            if isinstance(details, dict) and _RETURNED_KEY in details:
                return {"value": cast("dict[str, JsonValue]", details)[_RETURNED_KEY]}
    return None


def find_predicate_problems(**predicates: object) -> Iterator[str]:
    """Describe each of these options that is set, but cannot judge a return value."""
    for option, predicate in predicates.items():
        if predicate is None:
            continue
        if not callable(predicate) or is_async(predicate) or not can_take_arguments(predicate, range(1, 2)):
            yield f"{option} must be a synchronous function such as `lambda result: ...`"


def is_failure(option: str, failed_if: FailedIf | None, value: object) -> bool:
    """Apply the predicate of an option. If it raises, the outcome is unknown."""
    try:
        return bool(failed_if and failed_if(value))
    except Exception as error:  # noqa: BLE001  (the author's function may not suit this value)
        raise Unproven(
            f"{option} raised {_describe(error)}, so it is unknown whether the call worked. Make it accept every result"
        ) from None


class StateMayLag(Exception):
    """The compensation was not called, and the state is to be read again after `seconds`."""

    def __init__(self, seconds: float) -> None:
        super().__init__("the state may not show the call yet")
        self.seconds = seconds


class StateBefore(NamedTuple):
    """The stored digest of the state before a step's first attempt, and the value that this attempt has read."""

    digest: str | None
    value: object


def get_read_delays() -> ReadDelays:
    """Return for how long the running compensation's reads may lag. Outside a worker, they never do."""
    attempt = get_current_attempt()
    return attempt.read_delays if attempt else ReadDelays()


async def read_until(
    read: Callable[[], Awaitable[str | None]], is_conclusive: Callable[[str | None], bool], ends_at: float
) -> str | None:
    """Return the first conclusive digest, or else that of a read which began at `ends_at` or later."""
    pause = TIMINGS.min_verify_poll_seconds
    while True:
        is_last = time.monotonic() >= ends_at
        digest = await read()
        if is_last or is_conclusive(digest):
            return digest
        await asyncio.sleep(min(pause, ends_at - time.monotonic()))
        pause *= 2


async def read_fresh(
    read: Callable[[], Awaitable[str]], is_conclusive: Callable[[str | None], bool]
) -> str | None:
    """Return the state's digest once it is conclusive or can no longer lag, or raise `StateMayLag`."""
    delays = get_read_delays()
    can_wait = delays.fresh_at <= max(delays.wait_deadline, time.monotonic())
    digest = await read_until(read, is_conclusive, delays.fresh_at if can_wait else 0)
    if can_wait or is_conclusive(digest):
        return digest
    raise StateMayLag(delays.fresh_at - time.monotonic())


class StateCheck:
    """Reads the state around a call and its undo. Only digests are stored, in the result's `state` fields.

    An equal state does not prove that nothing happened, and a changed one does not show who changed it. So a comparison
    never settles a call's outcome. It can hold back a compensation, or check one that has run. `confirms_success` means
    that `failed_if` is declared, so the call's own result says that the change is the step's.
    """

    def __init__(self, read: AnyFunction, signature: AdaptedSignature, *, confirms_success: bool) -> None:
        self._function = read
        self._signature = signature
        self._confirms_success = confirms_success

    async def remember(self, call: Call[Any]) -> StateBefore:
        """Record the state before the call. That of an earlier attempt in doubt prevails."""
        try:
            value = await self._read_value(call)
            hash_state(value)  # fails for a value that cannot be compared
        except Exception as error:  # noqa: BLE001  (any error prevents the call)
            raise NothingHappened(
                f"state raised {_describe(error)}, so the call was not made. It must return a value, such as None, "
                "for something that does not exist"
            ) from None
        image: JsonValue = self._build_image(value)
        if attempt := get_current_attempt():
            image = attempt.before = await attempt.store_before_image(image)
        return StateBefore(parse_image(image), value)

    def _build_image(self, value: object) -> dict[str, JsonValue]:
        return {_STATE_KEY: hash_state(value)}

    async def judge_call(self, call: Call[Any], before: StateBefore, accept: Callable[[], Any]) -> Any:
        """Return the result of `accept` with the state before and after the call. A failed read does not lose it."""
        after = await self._try_read(call)
        try:
            result = accept()
        except ReturnedFailure as failure:
            if after in (None, before.digest):
                raise
            raise Unproven(
                f"the call returned a failure, but the state has changed: {failure.message}"
            ) from None
        return result.model_copy(update=self._describe_change(call, before, after))

    def _describe_change(self, call: Call[Any], before: StateBefore, after: str | None) -> dict[str, Any]:
        """Return the fields that the result gains."""
        del call
        return {"state_before": before.digest, "state": after}

    async def look_up(self, call: Call[Any]) -> Unknown:
        """Serve as the tool's lookup, only so that a dry run can compare the state."""
        observed: dict[str, JsonValue] = {"state": await self._read(call)}
        return Unknown(why="the state cannot show whether the call took effect", observed=observed)

    async def check_before_undo(self, receipt: Receipt[Any, Any]) -> Restoration | None:
        """Return the step's restoration if the compensation must not run, or raise if an operator must decide."""
        before = receipt.result.state_before
        after = receipt.result.state
        attempt = get_current_attempt()
        is_unsafe_repeat = attempt is not None and attempt.is_unsafe_repeat
        if get_explicit_undo() and not is_unsafe_repeat:  # the workflow's own call runs as written
            return None
        if (before, after) == (None, None):
            return None
        if after is None:
            raise Refused(
                f"the state could not be read after the call, so the compensation was not called. {RESOLVE_ADVICE}"
            )
        now = await read_fresh(lambda: self._read(receipt.call), lambda digest: not digest == before == after)
        is_retry = is_unsafe_repeat or activity.info().attempt > 1
        if now == before and (now == after or is_retry):
            verb = "called" if now == after else "retried"
            return Restoration.unverified(
                f"the state is as it was before the call, so the compensation was not {verb}"
            )
        if now == after:
            return None
        if is_retry:
            raise Refused(
                "the state has changed since the call, and an earlier attempt may have partly undone the step, so the "
                f"compensation was not retried. {RESOLVE_ADVICE}"
            )
        raise Conflict("the state has changed since the call")

    async def grade_undo(self, receipt: Receipt[Any, Any], returned: Restoration) -> Restoration:
        """Return the restoration of a compensation that has returned, or raise `Refused` if it changed nothing."""
        before = receipt.result.state_before
        now = await self._try_read(receipt.call)
        if before is None or now is None:
            return returned
        if now == before:
            if returned.grade is not Grade.UNVERIFIED:
                return returned
            if self._confirms_success and before != receipt.result.state:
                return Restoration.exact()
            return Restoration.unverified(
                "the state is restored, but nothing shows that the call made the change that was undone"
            )
        if now == receipt.result.state:
            raise make_undo_failure("the compensation returned, but the state is still as the call left it")
        is_explained = returned.grade in (Grade.EQUIVALENT, Grade.RESIDUE)
        return (
            returned if is_explained else Restoration.residue("the state differs from that before the call")
        )

    async def _try_read(self, call: Call[Any]) -> str | None:
        with suppress(Exception):
            return await self._read(call)
        return None

    async def _read(self, call: Call[Any]) -> str:
        return hash_state(await self._read_value(call))

    async def _read_value(self, call: Call[Any]) -> object:
        function = self._function
        args = self._signature.to_positional(get_set_fields(call.request))
        omitted = list(self._signature.parameters.values())[len(args) :]
        args += [item.default for item in omitted if not item.is_variadic]
        most_accepted = count_accepted_arguments(function)[-1]
        return await call_application(function, args[:most_accepted])


def hash_state(value: object) -> str:
    """Return the digest of a state.

    It is compared with the digests that steps have stored. If `to_canonical` or this hash changed, the undo of every
    such step would report a conflict.
    """
    return hashlib.sha256(json.dumps(to_canonical(value)).encode()).hexdigest()


def to_canonical(value: Any) -> Any:
    """Return JSON data that hides nothing, as a model's serializer may, and ignores the order of keys and sets."""
    if hasattr(value, "get_secret_value"):
        return to_canonical(value.get_secret_value())
    if isinstance(value, BaseModel):
        # A cached property is stored beside the fields once it has been read.
        fields = {name: item for name, item in vars(value).items() if name in type(value).model_fields}
        return to_canonical(fields | (value.model_extra or {}))
    if dataclasses.is_dataclass(value):
        return to_canonical({field.name: getattr(value, field.name) for field in dataclasses.fields(value)})
    if isinstance(value, Mapping | AbstractSet):
        members = cast("Iterable[object]", value.items() if isinstance(value, Mapping) else value)
        return {"unordered": sorted(map(to_canonical, members), key=json.dumps)}
    if isinstance(value, list | tuple | deque):
        return [*map(to_canonical, cast("Iterable[object]", value))]
    return to_jsonable_python(value, bytes_mode="base64")


def parse_image(image: JsonValue) -> str | None:
    """Return the digest of the state in a before-image, if it has one."""
    digest = image.get(_STATE_KEY) if isinstance(image, dict) else None
    return digest if isinstance(digest, str) else None


def _describe(error: Exception) -> str:
    return f"{type(error).__name__}: {error_message(error)}"
