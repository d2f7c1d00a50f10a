"""Small workflows for the differential test. Each is an activity and the way in which it is called."""

import asyncio
import enum
import functools
import inspect
import time
import uuid
from collections import Counter
from dataclasses import dataclass
from typing import Any

from temporalio import activity, converter, workflow
from temporalio.api.common.v1 import WorkflowType
from temporalio.common import RawValue
from temporalio.exceptions import ApplicationError, ApplicationErrorCategory

from tests.rescind.adapters.steps.app import SECOND, Body, call, pause, retries

PROGRAMS: dict[str, Body] = {}
ACTIVITIES: list[Any] = []
ATTEMPTS = Counter[str]()


def count_attempt() -> int:
    """Count the attempts that ran. Their numbers can differ, because a busy server may lose a task."""
    ATTEMPTS[name := activity.info().workflow_id] += 1
    return ATTEMPTS[name]


def program(*args: Any, **options: Any) -> Any:
    """Register an activity with a workflow that calls it once."""

    def register(function: Any) -> Any:
        @functools.wraps(function)
        async def counted(*values: Any) -> Any:
            count_attempt()
            return await function(*values)

        @functools.wraps(function)
        def counted_in_thread(*values: Any) -> Any:
            count_attempt()
            return function(*values)

        defined = activity.defn(counted if inspect.iscoroutinefunction(function) else counted_in_thread)
        ACTIVITIES.append(defined)
        PROGRAMS[function.__name__] = lambda: call(defined, *args, **options)
        return defined

    return register


class Money:
    """Only the application's converter can serialize this."""

    def __init__(self, text: str) -> None:
        self.text = text

    def __repr__(self) -> str:
        return f"Money({self.text})"


class _Encoder(converter.AdvancedJSONEncoder):
    def default(self, o: Any) -> Any:
        return o.text if isinstance(o, Money) else super().default(o)


class _Decoder(converter.JSONTypeConverter):
    def to_typed_value(self, hint: Any, value: Any) -> Any:
        return Money(value) if hint is Money else self.Unhandled


class _Payloads(converter.CompositePayloadConverter):
    def __init__(self) -> None:
        json = converter.JSONPlainPayloadConverter(encoder=_Encoder, custom_type_converters=[_Decoder()])
        super().__init__(*converter.DefaultPayloadConverter.default_encoding_payload_converters[:-1], json)


CONVERTER = converter.DataConverter(payload_converter_class=_Payloads)


class _Size(enum.IntEnum):
    LARGE = 2


@dataclass
class _Item:
    id: uuid.UUID
    size: _Size
    prices: list[Money]


_ITEM = _Item(uuid.UUID(int=1), _Size.LARGE, [Money("1 EUR")])


@program()
async def no_arguments() -> None: ...


@program(Money("42 EUR"))
def custom_type(amount: Money) -> Money:
    return Money(f"-{amount.text}")


@program(_ITEM)
async def nested_dataclass(item: _Item) -> dict[str, _Item]:
    return {item.size.name: item}


@program(b"\xff\x00")
async def binary(data: bytes) -> bytes:
    return data[::-1]


@program(WorkflowType(name="a"))
async def protobuf(message: WorkflowType) -> WorkflowType:
    return WorkflowType(name=message.name * 2)


@program("text")
async def raw_value(value: RawValue) -> str:
    return value.payload.data.decode()


@program({"b": [1.0, None, 2**70, "\x00é"], "a": 1e300})
async def unannotated(value):
    return value


@program("caf\ud83d", float("nan"))
async def values_that_json_lacks(text: str, number: float) -> list[Any]:
    return [ascii(text), number]


@program()
async def result_that_contradicts_its_annotation() -> int:
    return 12.5


@program(1, "two", None)
async def variadic(first: int, *others: Any) -> list[Any]:
    return [first, *others]


@program(1)
async def defaults(first: int, second: tuple[int, ...] = (2,), third: Any = Ellipsis) -> str:
    return repr((first, second, third))


@program(1, 2, 3, 4)
async def reserved_names(_private: int, schema: int, model_config: int, json: int, /) -> list[int]:
    return [_private, schema, model_config, json]


@program(activity_id="mine", heartbeat_timeout=50 * SECOND)
async def activity_info() -> str:
    info = activity.info()
    return repr(
        (
            info.activity_type,
            info.activity_id,
            info.start_to_close_timeout,
            info.heartbeat_timeout,
            info.retry_policy,
        )
    )


@program()
async def succeeds_on_retry() -> str:
    if activity.info().attempt < 3:
        raise ConnectionError("reset")
    return "done"


@program()
def attempts_exhausted() -> None:
    raise KeyError("missing")


@program()
async def non_retryable() -> None:
    raise ApplicationError("declined", {"state": "NY"}, 7, type="Declined", non_retryable=True)


@program(retry_policy=retries(3, non_retryable_error_types=["ValueError"]))
async def non_retryable_by_policy() -> None:
    raise ValueError("invalid") from OSError("the cause")


@program(retry_policy=retries(2, initial_interval=3600 * SECOND))
async def own_retry_delay() -> None:
    raise ApplicationError("busy", next_retry_delay=SECOND / 10, category=ApplicationErrorCategory.BENIGN)


@program()
async def own_timeout_error() -> None:
    raise TimeoutError("the provider is slow")


@program()
async def unserializable_result() -> Any:
    return object()


@program(heartbeat_timeout=50 * SECOND)
def heartbeat_details() -> list[Any]:
    if details := activity.info().heartbeat_details:
        return list(details)
    activity.heartbeat("page", 7)
    raise ConnectionError("reset")


@program(start_to_close_timeout=15 * SECOND, retry_policy=retries(2))
async def start_to_close() -> None:
    await asyncio.sleep(60)


@program(start_to_close_timeout=15 * SECOND, retry_policy=retries(1))
def start_to_close_in_thread() -> None:
    time.sleep(20)


@program(start_to_close_timeout=None, schedule_to_close_timeout=25 * SECOND, retry_policy=retries(0))
async def schedule_to_close() -> None:
    await asyncio.sleep(60)


@program(schedule_to_close_timeout=600 * SECOND, retry_policy=retries(0, initial_interval=600 * SECOND))
async def no_time_for_a_retry() -> None:
    raise ConnectionError("reset")


@program(heartbeat_timeout=15 * SECOND, retry_policy=retries(1))
async def heartbeat_timeout() -> None:
    activity.heartbeat("page", 1)
    await asyncio.sleep(60)


@program()
async def async_completion() -> str:
    handle = activity.client().get_async_activity_handle(task_token=activity.info().task_token)
    if "#" not in activity.info().activity_id:  # a step's ID; its token must not be completed
        await handle.complete("completed outside")
    activity.raise_complete_async()


@program()
async def default_activity_id() -> str:
    return activity.info().activity_id


@program(_ITEM)
async def omitted_argument(item: _Item, _optional: int = 0) -> str:
    return type(item).__name__


class _Service:
    prefix = "injected"

    @activity.defn
    def method(self, text: str) -> str:
        return f"{self.prefix} {text} {count_attempt()}"

    @staticmethod
    @activity.defn(name="Static Method")
    async def static(text: str) -> str:
        return f"{text} {count_attempt()}"


@activity.defn(name="callable_class")
class _Callable:
    async def __call__(self, amount: Money) -> Money:
        return Money(amount.text * count_attempt())


@activity.defn
async def wrong_annotation() -> int:
    return {"attempt": count_attempt()}


@activity.defn
async def wait_for_cancellation() -> None:
    count_attempt()
    await activity.client().get_workflow_handle(activity.info().workflow_id).signal("resume")
    while True:
        activity.heartbeat()
        await asyncio.sleep(0.2)


async def _cancel_the_call() -> None:
    wait = workflow.ActivityCancellationType.WAIT_CANCELLATION_COMPLETED
    handle = call(wait_for_cancellation, heartbeat_timeout=50 * SECOND, cancellation_type=wait)
    await pause()
    handle.cancel()
    await handle


def _call_locally(function: Any, *args: Any) -> Any:
    return workflow.execute_local_activity(
        function, args=args, start_to_close_timeout=60 * SECOND, retry_policy=retries(2)
    )


ACTIVITIES += [_Service().method, _Service.static, _Callable(), wrong_annotation, wait_for_cancellation]
PROGRAMS |= {
    "method": lambda: call(_Service.method, "a"),
    "static_method": lambda: call(_Service.static, "a"),
    "callable_class": lambda: call(_Callable, Money("1")),
    "by_name": lambda: call("nested_dataclass", _ITEM),
    "wrong_annotation": lambda: call("wrong_annotation"),
    "concurrent": lambda: asyncio.gather(call(binary, b"ab"), call(binary, b"cd")),
    "cancelled_call": _cancel_the_call,
    "local": lambda: _call_locally(binary, b"ab"),
    "local_failure": lambda: _call_locally(attempts_exhausted),
    "invalid_argument": lambda: call(nested_dataclass, "not an item"),
}
