"""A provider that gives the answers of a script, declared as a `Tool` and as an `undoable` activity.

Its functions are `do`, `undo`, `find`, `check` and `system`. An answer is a key of `ERRORS`, a word that the function
below treats specially, or else the ID of a payment, such as `p1`.
"""

import asyncio
import functools
from contextlib import suppress
from contextvars import ContextVar
from dataclasses import dataclass, field
from datetime import timedelta
from json import JSONDecodeError
from typing import Any

import httpx
import psycopg
from botocore.exceptions import ClientError
from temporalio import activity
from temporalio.exceptions import ApplicationError

from rescind import (
    NON_RETRYABLE,
    Absent,
    Applied,
    Call,
    Receipt,
    Request,
    Restoration,
    Result,
    Retries,
    Risk,
    SetFields,
    Tool,
    Unknown,
    idempotency_key,
    remember,
    require_approval,
    undoable,
)
from rescind._core.adapters._activity_context import AttemptContext, get_current_attempt
from rescind._core.adapters._undoable import UNDOABLE_ACTIVITIES
from rescind.evidence import REFUSED, Conflict, NothingHappened, Refused, Unproven, aws, http


def _wrap(cause: Exception, error_type: str | None = None) -> Exception:
    error = ApplicationError("failed", type=error_type, non_retryable=True)
    error.__cause__ = cause
    return error


def _raise_from(error: Exception, cause: Exception) -> Exception:
    error.__cause__ = cause
    return error


def _leave_open(cause: Exception) -> Exception:
    error = Unproven("a later request failed")
    error.__cause__ = cause
    return error


def _build_http_error(status: int) -> Exception:
    return httpx.HTTPStatusError("failed", request=None, response=httpx.Response(status))


class ModelRetry(Exception):
    """Stands in for pydantic-ai's, which is known by its name."""


class EntityAlreadyExistsException(ClientError):
    """Like the class that boto3 generates for IAM."""

    __module__ = "botocore.errorfactory"


class TrackerError(Exception):
    """The only class of an SDK that Rescind does not know."""

    def __init__(self, status: int) -> None:
        self.status = status


class IssuerOffline(TrackerError):
    """An error whose class fixes its status."""

    status = 502


class RpcError(Exception):
    """Stands in for grpcio's, and has its wording."""

    __module__ = "grpc._channel"

    def __init__(self, code: str, details: str = "") -> None:
        status = f'\tstatus = StatusCode.{code}\n\tdetails = "{details}"\n'
        super().__init__(f"<_InactiveRpcError of RPC that terminated with:\n{status}>")


def _tell_model(cause: Exception, *, link: str = "__cause__") -> Exception:
    setattr(error := ModelRetry("failed"), link, cause)
    return error


ERRORS = {
    "lost": lambda: ConnectionResetError("the request or its response was lost"),
    "unretried": lambda: EOFError("listed in the retry policy"),
    "busy": lambda: NothingHappened("try again in two hours", retry_after=7200),
    "refused": lambda: Refused("not allowed"),
    "unproven": lambda: Unproven("cannot tell"),
    "unproven_403": lambda: _leave_open(_build_http_error(403)),
    "conflict": lambda: Conflict("changed by another writer"),
    "final": lambda: ApplicationError("failed", type="Final", non_retryable=True),
    "untyped": lambda: ApplicationError("failed", non_retryable=True),
    "gave_up": lambda: _wrap(TimeoutError()),
    "wrapped_402": lambda: _wrap(_build_http_error(402)),
    "wrapped_504": lambda: _wrap(_build_http_error(504)),
    "wrapped_500": lambda: _wrap(_build_http_error(500)),
    "fault_500": lambda: _wrap(_build_http_error(500), "SoapFault"),
    **{
        f"http_{status}": functools.partial(_build_http_error, status)
        for status in (303, 401, 402, 403, 404, 408, 409, 410, 425, 429, 500, 502, 503, 504, 524)
    },
    **{f"sdk_{status}": functools.partial(TrackerError, status) for status in (409, 422, 500, 502, 503, 504)},
    "issuer_offline": lambda: IssuerOffline(502),
    "renamed_502": lambda: _wrap(TrackerError(502), "TrackerError"),
    "grpc_deadline": lambda: RpcError("DEADLINE_EXCEEDED"),
    "grpc_unknown": lambda: RpcError("UNKNOWN"),
    "wrapped_deadline": lambda: _wrap(RpcError("DEADLINE_EXCEEDED")),
    "wrapped_unknown": lambda: _wrap(RpcError("UNKNOWN")),
    "grpc_broken": lambda: RpcError("UNAVAILABLE", "Stream removed (Socket closed)"),
    "wrapped_broken": lambda: _wrap(RpcError("UNAVAILABLE", "Stream removed (Socket closed)")),
    "wrapped_stopped": lambda: _wrap(RpcError("UNAVAILABLE", "Cancelling all calls")),
    "remote_broken": lambda: _wrap(ApplicationError(str(ERRORS["grpc_broken"]()), type="_InactiveRpcError")),
    "wrapped_unreachable": lambda: _wrap(RpcError("UNAVAILABLE", "failed to connect to all addresses")),
    "wrapped_unavailable": lambda: _wrap(RpcError("UNAVAILABLE", "Connection reset for maintenance")),
    "pgcat_loss": lambda: _wrap(psycopg.errors.SystemError("error receiving data from server: SocketError")),
    "pgcat_full": lambda: _wrap(psycopg.errors.SystemError("could not get connection from the pool")),
    "supavisor_loss": lambda: _wrap(psycopg.errors.InternalError_("(EDBHANDLEREXITED) DbHandler exited.")),
    "lost_commit": lambda: _wrap(psycopg.errors.ProtocolViolation("server conn crashed?")),
    "pool_full": lambda: _wrap(psycopg.errors.ProtocolViolation("query_wait_timeout")),
    "idle_transaction": lambda: _wrap(psycopg.errors.ProtocolViolation("idle transaction timeout")),
    "wrong_parameters": lambda: _wrap(psycopg.errors.ProtocolViolation("bind message supplies 1 parameters")),
    "read_timeout": lambda: httpx.ReadTimeout(""),
    "unsent": lambda: httpx.ConnectTimeout(""),
    "model_404": lambda: _tell_model(_build_http_error(404)),
    "model_422": lambda: _tell_model(TrackerError(422)),
    "model_after_404": lambda: _tell_model(_build_http_error(404), link="__context__"),
    "model_timeout": lambda: _tell_model(httpx.ReadTimeout("")),
    "exists": lambda: EntityAlreadyExistsException(
        {"ResponseMetadata": {"HTTPStatusCode": 409}}, "CreateUser"
    ),
    "declined_504": lambda: _wrap(_build_http_error(504), "PermissionError"),
    "wrapped_json": lambda: _wrap(JSONDecodeError("no JSON", "", 0)),
    "wrapped_key": lambda: _wrap(KeyError("no such item")),
    "no_field": lambda: KeyError("listed in the retry policy"),
    "timeout": lambda: TimeoutError("listed in the retry policy"),
    "no_folder": FileNotFoundError,
    "odd": lambda: ValueError("not declared"),
    "declined": lambda: PermissionError("listed in `rejected`"),
    "database_down": lambda: _raise_from(
        BlockingIOError("listed in `refused`"), psycopg.OperationalError("refused")
    ),
    "throttled": lambda: BlockingIOError("listed in `refused`"),
    "reserved": lambda: ApplicationError("has a failure type of Rescind's", type="ContractBroken"),
    "exit": SystemExit,
}


@dataclass
class Provider:
    """What one attempt is expected to call, as `function:answer`, and what it has called."""

    expected: list[str]
    sends_key: bool
    attempt: AttemptContext | None = None
    environment: Any = None
    unexpected: list[str] = field(default_factory=list)
    undone: list[str | None] = field(default_factory=list)
    held: asyncio.Queue[None] = field(default_factory=asyncio.Queue)
    released: asyncio.Queue[str] = field(default_factory=asyncio.Queue)


current_provider = ContextVar[Provider]("provider")


async def _swallow_timeout() -> None:
    """Run now the timer with which the wrapper limits this function, and catch the cancellation."""
    [timer] = [
        each
        for each in asyncio.get_running_loop()._scheduled
        if not each.cancelled()
        and each._context.get(current_provider, None) is current_provider.get()
        and getattr(each._callback, "__name__", "") == "expire"
    ]
    timer._run()
    with suppress(asyncio.CancelledError):
        await asyncio.Event().wait()


async def answer(function: str) -> str | None:
    provider = current_provider.get()
    if not provider.expected or not provider.expected[0].startswith(f"{function}:"):
        provider.unexpected.append(function)  # the wrapper would catch an AssertionError
        return None
    word = provider.expected.pop(0).partition(":")[2]
    if word == "held":
        provider.attempt = get_current_attempt()
        provider.held.put_nowait(None)
        word = await provider.released.get()
    if word == "stoppable":  # the function is held, and returns if it is cancelled
        provider.held.put_nowait(None)
        with suppress(asyncio.CancelledError):
            await provider.released.get()
        word = "p1"
    if word.startswith("swallows_"):  # the function's timeout cancels it, and it then gives this answer
        await _swallow_timeout()
        word = word.removeprefix("swallows_")
    if word == "thread":  # the function fails, and leaves a thread that runs until `release`
        loop = asyncio.get_running_loop()
        released = asyncio.run_coroutine_threadsafe(provider.released.get(), loop)
        loop.run_in_executor(None, released.result)
        provider.held.put_nowait(None)
        word = "lost"
    if word.startswith("keyed_"):  # the function sends its idempotency key
        idempotency_key()
        word = word.removeprefix("keyed_")
    if word == "remembers":  # the function stores its own before-image
        await remember(Payment())
        word = "p1"
    if word.startswith("asks_"):  # the function requires approval for this reason
        require_approval(word.removeprefix("asks_"))
    if word in ERRORS:
        error = ERRORS[word]()
        raise error
    return None if word == "none" else word


@activity.defn
async def scripted_charge(order: str) -> str | None:
    if current_provider.get().sends_key:
        idempotency_key()
    return await answer("do")


async def refund(payment: str | None = None) -> Restoration | None:
    current_provider.get().undone.append(payment)
    grade = await answer("undo")
    return None if grade == "ok" else Restoration(grade=grade, detail="scripted")


async def refund_with_key(payment: str | None = None) -> Restoration | None:
    """Name the key in a branch that never runs."""
    return await refund(idempotency_key() if payment == "card" else payment)


async def find_with_key() -> Any:
    """Name the key, so that `lookup_by_key` can be omitted. Only an answer such as `keyed_p1` reads it."""
    _ = idempotency_key
    return await find_payment()


async def find_own_payment() -> Any:
    """Another lookup, which comes with `lookup_by_key` unless `same_lookup` is set."""
    return await find_payment()


async def find_payment() -> Any:
    word = await answer("find")
    special = {"part": Applied(result="p1", partial=True), "unknown": Unknown(why="closed")}
    return (
        special
        | {
            "false": False,
            "true": True,
            "record": {"id": "p1", "status": "processing"},
            "whole": Applied(result="p1", partial=False),
            "wrapped": Applied(result="p1"),
        }
    ).get(word, word)


class Order(Request):
    """The request of the `Tool`."""

    order: str
    kind: str = "usual"


class Payment(Result):
    """Its result, with the field name that the result of an `undoable` activity has."""

    value: str | None = None


def to_payment(word: str | None) -> Any:
    special = {"invalid": {"value": []}, "nan": {"value": float("nan")}, "no_op": Payment(changed=False)}
    return special.get(word, Payment(value="x" * 1_500_000 if word == "huge" else word))


@activity.defn
async def pay(call: Call[Order]) -> Payment:
    assert not current_provider.get().sends_key or call.key
    word = await answer("do")
    if word and word.startswith("sets_"):  # it sets this field of the order, and reads no other argument
        name = word.removeprefix("sets_")
        await remember(SetFields(was={name: call.request.order}, left={name: "new"}))
    return to_payment(word)


@activity.defn
async def repay(receipt: Receipt[Order, Payment]) -> Restoration:
    return await refund(receipt.result.value)


@activity.defn
async def find(_: Call[Order]) -> Applied[Payment] | Absent | Unknown:
    match found := await find_payment():
        case None:
            return Absent()
        case str():
            return Applied(result=to_payment(found))
        case Applied():
            return Applied(result=Payment(value=found.result), partial=True)
    return found


@activity.defn(name="find")
async def find_by_key(call: Call[Order]) -> Applied[Payment] | Absent | Unknown:
    assert call.key
    return await find(call)


@activity.defn
async def check(_: Call[Order]) -> None:
    await answer("check")


OPTIONS = {
    "acts_on": ("orders/{order}",),
    "check": check,
    "effect_id": lambda request, result: request.order + getattr(result, "value", result),
    "refused": [BlockingIOError],
    "rejected": [PermissionError],
    "classify_error": lambda error: REFUSED if isinstance(error, PermissionError) else None,
    "failed_if": lambda _: {}["the activity has returned"],
    "stands_if": ("kind", "usual"),
    "system": lambda _: answer("system"),
    "upgrade": lambda _, stored: {"result": {"value": "upgraded"}},
}
"""The value that `+option` stands for, unless it is True."""

SHORTHANDS = {
    "rejects_exists": {"rejected": [EntityAlreadyExistsException]},
    "refuses_http": {"refused": [httpx.HTTPError]},
    "rejects_offline": {"rejected": [IssuerOffline]},
    "rejects_sdk": {"rejected": [TrackerError, RpcError]},
    "refuses_sdk": {"refused": ["TrackerError"]},
    "fails_if_empty": {"failed_if": lambda payment: not payment},
    "upgrade_request": {"upgrade": lambda _, stored: {"request": stored["request"] | {"order": "upgraded"}}},
    "http": {"classify_error": http.proves},
    "aws": {"classify_error": aws.proves},
}
"""The options that `+word` stands for."""

DURATIONS = ("timeout", "undo_timeout", "max_provider_delay", "verify_within")


@functools.cache
def declare(kind: str, *, lookup: bool = True, by_order: bool = False, **words: Any) -> Tool[Any, Any]:
    """Return a tool with three attempts of an hour each. `by_order` means that its undo does not get the result.

    An `undoable` step answers each open question with False, unless it is `retired` or its `lookup_names_key`.
    """
    options = {"retries": Retries(tries=3), "undo_retries": Retries(tries=3)} | {
        name: timedelta(hours=value) if name in DURATIONS else value and OPTIONS.get(name, value)
        for name, value in ({"timeout": 1, "undo_timeout": 1} | words).items()
    }
    if options.pop("non_retryable", False):
        options["rejected"] = (
            [NON_RETRYABLE, *options["rejected"]] if "rejected" in options else NON_RETRYABLE
        )
    for word in options.keys() & SHORTHANDS:
        options |= options.pop(word) and SHORTHANDS[word]
    if kind == "tool":
        finder = find_by_key if options.pop("lookup_by_key", False) else find
        functions = {"forward": pay, "compensate": repay, "lookup": finder if lookup else None}
        return Tool(name="shop.pay", description="Pay.", is_reversible=True, **functions, **options)
    options["undo_args"] = None if by_order else lambda _, payment: [payment]
    if by_order and "effect_id" in options:
        is_one_name = options.pop("is_one_name", False)
        options["effect_id"] = lambda args, _: "name" if is_one_name else args.order
    undo = refund_with_key if options.pop("undo_names_key", False) else refund
    if options.pop("irreversible", False):
        undo = None
        options |= {"undo_args": None, "risk": Risk.HIGH}
    is_new = options.get("lookup_by_key") and not options.pop("same_lookup", False)
    finder = find_own_payment if is_new else find_payment
    if options.pop("lookup_names_key", False):
        finder = find_with_key
    elif lookup and not options.get("retired"):
        options.setdefault("lookup_by_key", False)
    if not (lookup or options.get("undoes_remainder") or undo is refund_with_key):
        options.setdefault("undo_idempotent", False)
    is_unnamed = options.get("lookup_by_key") is False and not any(map(options.get, ("effect_id", "lock")))
    options = {"idempotent": False, "creates": bool(undo) and (is_unnamed or not lookup)} | options
    undoable(scripted_charge, undo=undo, lookup=finder if lookup else None, **options)
    return UNDOABLE_ACTIVITIES.pop("scripted_charge").tool
