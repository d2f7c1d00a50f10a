"""Small workflows for the differential test. Each is an activity and the way in which it is called."""

import asyncio
import dataclasses
import enum
import functools
import inspect
import multiprocessing
import threading
import time
import uuid
from collections import Counter, defaultdict
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from dataclasses import dataclass
from typing import Any

from temporalio import activity, converter, worker, workflow
from temporalio.api.common.v1 import Payload, WorkflowType
from temporalio.common import Priority, RawValue
from temporalio.exceptions import ActivityError, ApplicationError, ApplicationErrorCategory

from tests.rescind.adapters.steps.app import SECOND, Body, call, call_locally, pause, retries
from tests.rescind.sagas import eventually

PROGRAMS: dict[str, Body] = {}
QUICK_PROGRAMS: dict[str, Body] = {}
"""The same calls as local activities with a short timeout, as far as those have the options."""
ACTIVITIES: list[Any] = []
DECLARATIONS: dict[Any, dict[str, Any]] = defaultdict(dict)
"""The options of `undoable` that are particular to an activity."""

CALLS: dict[str, list[Any]] = defaultdict(list)
INFOS: dict[str, list[Any]] = defaultdict(list)
RUNNING = Counter[str]()
"""By workflow ID: what reached the provider, what `activity.info()` returned, and how many calls have not stopped."""

_PARTICULAR_TO_RUN = ("_id", "_origin", "_time", "task_token", "task_queue", "workflow_task")
TIMEOUT, _CATCHES = 6 * SECOND, 601
thread_state, _tenant = threading.local(), ContextVar("tenant", default=None)


def note(event: Any) -> None:
    CALLS[activity.info().workflow_id].append(event)


def count_attempt() -> int:
    info = activity.info()
    note("call")
    INFOS[info.workflow_id].append(
        {k: v for k, v in vars(info).items() if not k.endswith(_PARTICULAR_TO_RUN)}
    )
    return len(INFOS[info.workflow_id])


@contextmanager
def _observe() -> Iterator[None]:
    RUNNING[name := activity.info().workflow_id] += 1
    try:
        count_attempt()
        yield
    except BaseException as error:
        note(type(error).__name__)
        raise
    finally:
        RUNNING[name] -= 1


def program(*args: Any, defn: Any = None, declared: Any = None, **options: Any) -> Any:
    """Register an activity with a workflow that calls it once."""

    def register(function: Any) -> Any:
        @functools.wraps(function)
        async def observed(*values: Any) -> Any:
            with _observe():
                return await function(*values)

        @functools.wraps(function)
        def observed_in_thread(*values: Any) -> Any:
            with _observe():
                return function(*values)

        is_async = inspect.iscoroutinefunction(function)
        defined = activity.defn(observed if is_async else observed_in_thread, **defn or {})
        ACTIVITIES.append(defined)
        DECLARATIONS[defined] = declared or {}
        PROGRAMS[function.__name__] = lambda: call(defined, *args, **options)
        if not options.keys() & {"heartbeat_timeout", "task_queue", "priority", "activity_id"}:
            QUICK_PROGRAMS[function.__name__] = lambda: call_locally(defined, *args, **options)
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


class _Codec(converter.PayloadCodec):
    async def encode(self, payloads: Any) -> Any:
        return [
            Payload(metadata={"encoding": b"reversed"}, data=p.SerializeToString()[::-1]) for p in payloads
        ]

    async def decode(self, payloads: Any) -> Any:
        return [Payload.FromString(payload.data[::-1]) for payload in payloads]


CONVERTER = converter.DataConverter(payload_converter_class=_Payloads)
WITH_CODEC = dataclasses.replace(
    CONVERTER,
    payload_codec=_Codec(),
    failure_converter_class=converter.DefaultFailureConverterWithEncodedAttributes,
)


class Interceptors(worker.Interceptor):
    """Applies each activity's entry in `_INTERCEPTIONS`, which is found by the function."""

    def intercept_activity(self, inner: Any) -> Any:
        return _Inbound(inner)


class _Inbound(worker.ActivityInboundInterceptor):
    async def execute_activity(self, task: Any) -> Any:
        _tenant.set("acme")
        intercept = _INTERCEPTIONS.get(task.fn)
        return await (
            intercept(self.next.execute_activity, task) if intercept else super().execute_activity(task)
        )


_INTERCEPTIONS: dict[Any, Any] = {}


def intercepted(intercept: Any) -> Any:
    """Register a program whose interceptor is `intercept`. Its activity fails the first time."""

    def divide(number: int) -> Any:
        return 60 // number // (len(INFOS[activity.info().workflow_id]) - 1), _tenant.get()

    divide.__name__ = intercept.__name__
    _INTERCEPTIONS[program(2)(divide)] = intercept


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


@program(
    activity_id="mine",
    heartbeat_timeout=50 * SECOND,
    priority=Priority(2),
    schedule_to_close_timeout=99 * SECOND,
)
async def own_options() -> str:
    return activity.info().activity_id


@program()
async def no_heartbeat_timeout() -> int:
    described = await activity.client().get_workflow_handle(activity.info().workflow_id).describe()
    return described.raw_description.pending_activities[0].activity_options.heartbeat_timeout.seconds


@program()
def executor() -> Any:
    return getattr(thread_state, "name", None)


@program()
def all_threads_at_once() -> None:
    _barriers[activity.info().workflow_id].wait(55)  # just under the call's timeout


@program()
def queued_for_a_thread() -> None:
    time.sleep(1)


@activity.defn
def process_pool() -> str:
    return type(multiprocessing.current_process()).__name__


@intercepted
async def interceptor_reads(proceed: Any, task: Any) -> Any:
    note((activity.info().activity_type, task.args, task.executor is not None))
    try:
        note(result := await proceed(task))
    except ZeroDivisionError as error:
        note(repr(error))
        raise
    return result


@intercepted
async def interceptor_makes_error_final(proceed: Any, task: Any) -> Any:
    try:
        return await proceed(task)
    except ZeroDivisionError as error:
        raise ApplicationError("invalid", type="Invalid", non_retryable=True) from error


@intercepted
async def interceptor_retries_and_rewrites(proceed: Any, task: Any) -> Any:
    with suppress(ZeroDivisionError):
        await proceed(task)
    return ["rewritten", await proceed(dataclasses.replace(task, args=[3]))]


@intercepted
async def interceptor_rejects(*_: Any) -> Any:
    raise ApplicationError("forbidden", non_retryable=True)


DECLARATIONS[ACTIVITIES[-1]] = {"undo_if_unsure": False, "idempotent": False}


@program(retry_policy=retries(1))
async def long_message() -> None:
    raise ValueError("x" * 100_000) from ApplicationError("y" * 100_000)


@program(retry_policy=retries(1))
async def empty_message() -> None:
    raise ConnectionError


@program(declared={"rejected": [PermissionError]})
async def rejected_error() -> None:
    raise PermissionError


@program(declared={"idempotent": False})
async def not_safe_to_repeat() -> None:
    raise ConnectionError("reset")


@program(declared={"idempotent": False, "lookup": lambda: "found", "lookup_by_key": True})
async def found_by_lookup() -> str:
    raise ConnectionError("reset")


@program(heartbeat_timeout=50 * SECOND)
async def empty_heartbeat() -> list[Any]:
    if activity.info().attempt > 1:
        return list(activity.info().heartbeat_details)
    activity.heartbeat("page", 7)
    activity.heartbeat()
    raise ConnectionError("reset")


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


@program(retry_policy=retries(1))
async def invalid_heartbeat() -> None:
    activity.heartbeat(object())
    await asyncio.sleep(60)


@program()
def client_in_thread() -> bool:
    return bool(activity.client())


def _spin(seconds: float, *, heartbeat: bool = False) -> None:
    for _ in range(int(10 * seconds)):
        if heartbeat:
            activity.heartbeat()
        time.sleep(0.1)


@program(start_to_close_timeout=TIMEOUT, retry_policy=retries(1))
async def start_to_close() -> None:
    await asyncio.sleep(60)


@program(start_to_close_timeout=TIMEOUT, retry_policy=retries(2))
async def timeout_after_an_error() -> None:
    if activity.info().attempt == 1:
        raise ApplicationError("busy", 7, type="Busy")
    await asyncio.sleep(60)


@program(start_to_close_timeout=TIMEOUT, retry_policy=retries(2))
def timeout_in_thread_after_an_error() -> None:
    if activity.info().attempt == 1:
        raise ApplicationError("busy")
    _spin(60)


@program(start_to_close_timeout=TIMEOUT, retry_policy=retries(1))
def start_to_close_in_thread() -> None:
    _spin(60)


@program(start_to_close_timeout=TIMEOUT, retry_policy=retries(1), defn={"no_thread_cancel_exception": True})
def timeout_without_thread_exception() -> None:
    activity.wait_for_cancelled_sync(60)
    note(activity.cancellation_details())


@program(start_to_close_timeout=TIMEOUT, retry_policy=retries(1))
async def brief_overrun() -> None:
    await asyncio.sleep(TIMEOUT.seconds + 2)


@program(start_to_close_timeout=TIMEOUT, retry_policy=retries(2))
def brief_overrun_in_thread() -> None:
    time.sleep(TIMEOUT.seconds + 2 if activity.info().attempt == 1 else 0)


@program(start_to_close_timeout=None, schedule_to_close_timeout=2 * TIMEOUT, retry_policy=retries(0))
async def schedule_to_close() -> None:
    await asyncio.sleep(60)


@program(schedule_to_start_timeout=SECOND, task_queue="unserved")
async def schedule_to_start() -> None: ...


@program(schedule_to_close_timeout=600 * SECOND, retry_policy=retries(0, initial_interval=600 * SECOND))
async def no_time_for_a_retry() -> None:
    raise ConnectionError("reset")


@program(heartbeat_timeout=TIMEOUT, retry_policy=retries(1))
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


@program()
async def cancellable(seconds: int) -> None:
    await activity.client().get_workflow_handle(activity.info().workflow_id).signal("resume")
    with suppress(*[asyncio.CancelledError] * (seconds == _CATCHES)):
        for _ in range(10 * seconds):
            activity.heartbeat()
            await asyncio.sleep(0.1)


@program()
def cancellable_thread(seconds: int) -> None:
    _spin(seconds, heartbeat=True)


async def _cancel(function: Any, kind: str, seconds: int = 600) -> None:
    kind = workflow.ActivityCancellationType[kind]
    handle = call(function, seconds, heartbeat_timeout=50 * SECOND, cancellation_type=kind)
    await (pause() if function is cancellable else call("wait_for_a_call"))
    handle.cancel()
    await handle


@activity.defn
async def wait_for_a_call() -> None:
    await eventually(lambda: bool(CALLS[activity.info().workflow_id]))


async def _abandon() -> int:
    with suppress(ActivityError):
        await _cancel(cancellable, "ABANDON", 15)  # must outlast the start of the next activity
    return await call("count_running")


@activity.defn
async def count_running() -> int:
    running = RUNNING[name := activity.info().workflow_id]
    await eventually(lambda: not RUNNING[name])  # the end of the workflow would cancel the call
    return running


@program()
async def cancellable_locally() -> None:
    """Unlike `cancellable`, this sends no signal, which would make Temporal repeat the workflow task."""
    for _ in range(100):
        activity.heartbeat()
        await asyncio.sleep(0.1)


async def _cancel_locally(kind: str) -> None:
    handle = call_locally(cancellable_locally, cancellation_type=workflow.ActivityCancellationType[kind])
    await call_locally("wait_for_a_call")
    handle.cancel()
    await handle


ACTIVITIES += [_Service().method, _Service.static, _Callable(), wrong_annotation]
UNDECLARED = [wait_for_a_call, count_running]
_barriers: dict[str, threading.Barrier] = defaultdict(lambda: threading.Barrier(40))
for _programs in (PROGRAMS, QUICK_PROGRAMS):
    del _programs["cancellable"], _programs["cancellable_thread"], _programs["cancellable_locally"]
PROGRAMS |= {
    "method": lambda: call(_Service.method, "a"),
    "static_method": lambda: call(_Service.static, "a"),
    "callable_class": lambda: call(_Callable, Money("1")),
    "by_name": lambda: call("nested_dataclass", _ITEM),
    "wrong_annotation": lambda: call("wrong_annotation"),
    "concurrent": lambda: asyncio.gather(call(binary, b"ab"), call(binary, b"cd")),
    "wait_for_cancellation": lambda: _cancel(cancellable, "WAIT_CANCELLATION_COMPLETED"),
    "caught_cancellation": lambda: _cancel(cancellable, "WAIT_CANCELLATION_COMPLETED", _CATCHES),
    "try_cancel": lambda: _cancel(cancellable, "TRY_CANCEL"),
    "cancelled_thread": lambda: _cancel(cancellable_thread, "WAIT_CANCELLATION_COMPLETED"),
    "abandon": _abandon,
    "all_threads_at_once": lambda: asyncio.gather(*(call(all_threads_at_once) for _ in range(40))),
    "queued_for_a_thread": lambda: asyncio.gather(*(call(queued_for_a_thread) for _ in range(6))),
    "process_pool": lambda: call(process_pool),
    "local": lambda: call_locally(binary, b"ab", start_to_close_timeout=60 * SECOND),
    "local_failure": lambda: call_locally(attempts_exhausted, start_to_close_timeout=60 * SECOND),
    "invalid_argument": lambda: call(nested_dataclass, "not an item"),
}
QUICK_PROGRAMS |= {
    "method": lambda: workflow.execute_local_activity_method(
        _Service.method, "a", start_to_close_timeout=TIMEOUT
    ),
    "callable_class": lambda: workflow.start_local_activity_class(
        _Callable, Money("1"), schedule_to_close_timeout=TIMEOUT
    ),
    "by_name": lambda: call_locally("nested_dataclass", _ITEM),
    "concurrent": lambda: asyncio.gather(call_locally(binary, b"ab"), call_locally(binary, b"cd")),
    "backoff_with_a_timer": lambda: call_locally(attempts_exhausted, local_retry_threshold=SECOND / 100),
    "wait_for_cancellation": lambda: _cancel_locally("WAIT_CANCELLATION_COMPLETED"),
    "try_cancel": lambda: _cancel_locally("TRY_CANCEL"),
}
