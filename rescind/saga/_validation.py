"""What a saga refuses before anything is scheduled, each with the state of the world and the way out."""

from __future__ import annotations

import re

from pydantic import BaseModel, JsonValue
from pydantic_core import to_json
from temporalio import workflow

from rescind.contract._catalogue import AnyTool
from rescind.contract._errors import SagaRefused
from rescind.contract._models import Request
from rescind.contract._serialization import is_finite, written
from rescind.protocol._messages import PAYLOAD_LIMIT, SagaOrder
from rescind.protocol._saga_activities import DONE_BEFORE
from rescind.saga._start_activity import start_errand
from rescind.saga._state import Stack, header_of_this_run, is_undone_here


def refuse_unfit_workflow(*, had_saga: bool) -> None:
    """Refuse a saga whose keys another run, or another saga of this run, would have as well."""
    info = workflow.info()
    if "\0" in info.workflow_id:
        raise SagaRefused(
            "a saga can't run in a workflow whose id has a NUL in it, which the ledger can't store. Nothing was done. "
            "Give the workflow another id"
        )
    if info.cron_schedule or info.retry_policy:
        raise SagaRefused(
            "a saga can't run in a workflow with a cron schedule or a workflow retry policy: its runs would share "
            "their idempotency keys. Nothing was done. Use a Temporal Schedule, and let the steps be retried"
        )
    if info.continued_run_id and header_of_this_run() is None:
        raise SagaRefused(
            "a saga can't begin in a run that continues another as new: its steps would share the keys of the run "
            "before. Nothing was done. Continue as new inside the saga's block, or start a child workflow for each "
            "saga"
        )
    if had_saga:
        raise SagaRefused(
            "this workflow has had a saga already; put all steps into one `async with Saga()` block"
        )


async def refuse_repetition(stack: Stack) -> None:
    """Refuse a saga while another one of its workflow id is done and stands."""
    order = SagaOrder(saga=stack.saga, epoch=stack.epoch)
    done = await start_errand(DONE_BEFORE, order, "done-before", "was this done before?")
    if done.sagas:
        raise SagaRefused(
            f"this is done already, and stands: {', '.join(done.sagas[:_NAMED])}. Nothing was done. Undo that first, "
            "or start the workflow under another id to do it once more"
        )


_NAMED = 3
"""Earlier sagas that a refusal names."""


async def accepted(stack: Stack, tool: AnyTool, request: Request, name: str) -> JsonValue:
    """The request as JSON, once it can be sent; a step that is refused has scheduled nothing."""
    refuse_step(stack, tool.name)
    refuse_name(stack, name)
    if not isinstance(request, tool.request_type):
        raise SagaRefused(
            f"{tool.name} takes a {tool.request_type.__name__} and was given a {type(request).__name__}; "
            "nothing was done"
        )
    plain = _as_json(tool, request)
    await sendable(stack, tool.name, plain)
    return plain


def _as_json(tool: AnyTool, request: Request) -> JsonValue:
    try:
        plain = written(request)
        if is_finite(plain) or not workflow.patched("rescind-refuses-infinities"):
            return plain
        why = "it has NaN or an infinity in it"
    except ValueError as error:
        why = str(error)
    raise SagaRefused(
        f"{tool.name}: the request has no form in JSON, as which it travels: {why}; nothing was done"
    )


def size_of(value: object) -> int:
    """How many bytes a value has as JSON; an object that is no value counts as its name, and is a bug.

    Raises:
        ValueError: It can't travel as JSON, and why.
    """
    try:
        size = len(to_json(value, fallback=repr))
    except ValueError as error:
        raise ValueError(f"has no form in JSON, as which it travels: {error}") from None
    if (
        isinstance(value, BaseModel)
        and value.model_config.get("ser_json_inf_nan") != "constants"
        and not is_finite(value.model_dump(mode="json"))
        and workflow.patched("rescind-refuses-infinities")
    ):
        raise ValueError("has NaN or an infinity in it, for which JSON has no form")
    return size


async def sendable(stack: Stack, what: str, request: object, *, limit: int = PAYLOAD_LIMIT) -> None:
    """Return when a step with this request, of at most so many bytes, can be scheduled.

    Raises:
        SagaRefused: It is too large for Temporal, or can't be written, or the saga has ended meanwhile.
    """
    try:
        size = size_of(request)
    except ValueError as why:
        raise SagaRefused(f"{what}: what it is given {why}; nothing was done") from None
    if size > limit:
        raise SagaRefused(
            f"{what}: the request has more than {limit} bytes of JSON, which Temporal does not "
            "carry; nothing was done. Pass a reference to the data instead"
        )
    await stack.outbox.admit(what, size)
    refuse_step(stack, what)


_LONGEST_KEY = 2_500
"""Bytes of an effect's key, which PostgreSQL keeps in an index."""


_UNSTORABLE = re.compile(r"[\0\ud800-\udfff]")


_OF_A_CHILD = re.compile(r"#\d+/")


def refuse_step(stack: Stack, what: str) -> None:
    """Refuse a step of a saga that can only be sealed or undone from here on."""
    if why := _refuses_steps(stack):
        raise SagaRefused(f"{what} was refused: {why}; nothing was done")


def refuse_name(stack: Stack, name: str) -> None:
    """Refuse a name that neither Temporal nor the ledger could keep."""
    if (why := _unfit(stack, name)) and workflow.patched("rescind-refuses-names"):
        raise SagaRefused(
            f"the step {name[:60]!r} was refused: {why}; nothing was done. Give it another name"
        )


def refuse_id(of_child: str) -> None:
    """Refuse an id for a child workflow that no Temporal server takes: it would refuse each task that asks for it."""
    text = of_child.encode(errors="surrogatepass")
    if _HALF.search(of_child) or len(text) > _LONGEST_ID:
        raise SagaRefused(
            f"the child saga was refused: its workflow's id has half of a surrogate pair in it, or more than "
            f"{_LONGEST_ID} bytes; nothing was done. Give it another id"
        )


_HALF = re.compile(r"[\ud800-\udfff]")


_LONGEST_ID = 1_000
"""Bytes that a server takes at most; one on an SQL store takes 255."""


def _unfit(stack: Stack, name: str) -> str | None:
    if _UNSTORABLE.search(name):
        return "its name has a NUL or half of a surrogate pair in it, which can't be stored"
    if _OF_A_CHILD.search(name):
        return "its name is that of a step of a child saga"
    if len(stack.key_of(name).encode()) > _LONGEST_KEY:
        return f"its name is too long: with the workflow's id it may have {_LONGEST_KEY} bytes"
    return None


def refuse_early_commit(stack: Stack) -> None:
    """Refuse a commit of what may still be taken back, or of which nobody knows whether it stands."""
    if stack.points or stack.undoing.locked():
        raise SagaRefused("the saga can't be committed inside a savepoint's block; commit after it")
    if stack.stopped:
        raise SagaRefused(f"the saga can't be committed: {stack.stopped}")
    if unsettled := stack.unsettled():
        raise SagaRefused(
            f"the saga can't be committed: nobody knows yet whether {', '.join(unsettled)} took effect; "
            "let the failure leave the block, everything else is then undone"
        )


def refuse_lossy_continuation(stack: Stack) -> None:
    """Refuse to continue as new where the next run could not go on with the saga as it is."""
    if why := _loses_by_continuing(stack):
        raise SagaRefused(f"the workflow can't continue as new: {why}")


def _refuses_steps(stack: Stack) -> str | None:
    if stack.closed or stack.committed:
        return "the saga is committed or is being undone"
    if is_undone_here():
        return "the part of the saga that it is in has been taken back"
    return stack.stopped


def _loses_by_continuing(stack: Stack) -> str | None:
    if stack.committed or stack.closed:
        return "the saga is committed or is being undone; leave its block first"
    if stack.points or stack.undoing.locked():
        return (
            "it is inside a savepoint's block, which the next run could not take back; leave the block first"
        )
    if unsettled := stack.unsettled():
        return f"nobody knows yet whether {', '.join(unsettled)} took effect; wait for the steps that are running"
    if unclaimed := ", ".join(record.step for record in stack.unclaimed()):
        return (
            f"{unclaimed} had taken effect and has failed all the same, or was not waited for, and the next run "
            "could not take it back. Put the step into a savepoint, which takes it back at once"
        )
    return stack.stopped
