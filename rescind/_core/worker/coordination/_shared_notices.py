"""Sends the notices that many sagas can share, such as one about an undeclared read that each declined order passes.

An alert for each saga would hide the real ones, and a single alert would hide every later case. So the first case is
sent at once, because it may concern an approval that expires within a day. The others go into one digest for each
namespace and day, which the first sweep after midnight UTC sends.

A child workflow whose own saga keeps a write is known to be no read, so each such case gets an alert.
"""

from contextlib import suppress
from datetime import timedelta

from temporalio.client import Client
from temporalio.exceptions import WorkflowAlreadyStartedError

from rescind._core.ledger._digest import Digest, DigestCause
from rescind._core.protocol._keys import parse_saga_id
from rescind._core.protocol._payloads import Notice, NoticeText
from rescind._core.protocol._system_workflows import SEND_NOW_SIGNAL
from rescind._core.worker.coordination._start_recovery import send_notice, start_notice
from rescind._core.worker.runtime._runtime import WorkerRuntime


async def send_shared_notice(client: Client, runtime: WorkerRuntime, notice: Notice) -> None:
    """Alert to the first case of a notice, or keep a later one for the digest.

    Raises:
        LedgerUnavailable: The ledger is unavailable. The call can be repeated.
        temporalio.service.RPCError: The same for Temporal.
    """
    text = notice.cause
    assert isinstance(text, NoticeText)  # noqa: S101  (its key is what the sagas share)
    children = [runtime.ledger_saga_id(child) for child in notice.children]
    if children and await runtime.ledger.has_kept_write(children):
        await send_notice(client, _build_child_notice(notice))
        return
    is_first = False
    with suppress(WorkflowAlreadyStartedError):
        # A signal with the start would hide that the first case's workflow is still running.
        handle = await start_notice(client, notice, start_signal=None)
        is_first = True
        await handle.signal(SEND_NOW_SIGNAL)
    await runtime.ledger.record_notice(
        runtime.namespace_id, notice.saga, notice.task_queue, text, is_sent=is_first
    )


def _build_child_notice(notice: Notice) -> Notice:
    [child] = notice.untracked_calls
    text = NoticeText(
        key=f"kept-child/{child}",
        what=f"the saga has rolled back past the child workflow {child}, whose own saga keeps its writes",
        world="those writes remain, although steps of this saga were undone",
        to_do=(
            f"check whether they may stay, and otherwise undo the child's saga. To prevent this alert, declare "
            f"saga_part({child}), start the child after `commit(final=True)`, or write `Saga(undoable_only=False)`"
        ),
    )
    return notice.model_copy(update={"cause": text, "is_shared": False})


async def send_due_digest(client: Client, runtime: WorkerRuntime) -> None:
    """Send the cases before today, if there are any. It is safe to repeat, and raises as `send_shared_notice` does."""
    digest = await runtime.ledger.read_digest(runtime.namespace_id)
    if digest.causes:
        await send_notice(client, _build_digest_notice(digest))
    if digest.is_due:
        await runtime.ledger.close_digest(runtime.namespace_id, digest)


def _build_digest_notice(digest: Digest) -> Notice:
    """Build a notice that is shared itself, so that its day alone identifies it."""
    day = digest.until.date() - timedelta(days=1)
    commonest = digest.causes[0]
    listed = len(digest.causes)
    unlisted = f", of which these are the {listed} commonest" if commonest.all_causes > listed else ""
    summary = NoticeText(
        key=f"digest#{day}",
        what=f"further cases of earlier notices up to {day}. Causes: {commonest.all_causes}{unlisted}",
        world="Rescind has not alerted to these sagas",
        to_do="check the sagas, and add the declaration that each cause names",
    )
    return Notice(
        saga=commonest.sagas[0],
        task_queue=commonest.task_queue,
        cause=summary,
        is_shared=True,
        digest=tuple(map(_describe_cause, digest.causes)),
    )


def _describe_cause(cause: DigestCause) -> NoticeText:
    names = ", ".join(parse_saga_id(saga).short_name for saga in cause.sagas)
    more = f" and {cause.count - len(cause.sagas)} more" if cause.count > len(cause.sagas) else ""
    sagas = "1 saga" if cause.count == 1 else f"{cause.count} sagas"
    return cause.finding.model_copy(update={"what": f"in {sagas} ({names}{more}): {cause.finding.what}"})
