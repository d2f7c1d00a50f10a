"""Alerts about a step that is settled on doubtful evidence. Each is sent once, and nothing waits for an answer.

A function that uses `_send` raises if Temporal is unavailable, so its caller must be safe to repeat. One that uses
`_send_or_resend` retries in the background instead.

An alert's `key` is hashed into the ID of the workflow that sends it, which is what prevents a second alert. So a key
must stay the same across attempts and releases, whereas the other texts can be reworded.
"""

import asyncio
from contextlib import suppress
from functools import partial

from temporalio import activity
from temporalio.service import RPCError

from rescind._core.adapters._step_kind import NAMING_OPTIONS, get_step_kind
from rescind._core.ledger._errors import LedgerError, LedgerUnavailable
from rescind._core.ledger._recovery import WorkflowEffect
from rescind._core.ledger._search import SagaSearch
from rescind._core.protocol._formatting import format_command, quote_text
from rescind._core.protocol._keys import get_application_queue, split_saga_id
from rescind._core.protocol._payloads import Notice, NoticeText, StepRef
from rescind._core.protocol._pivot_advice import Option, format_options
from rescind._core.protocol._undo_rules import REPEAT_WARNING
from rescind._core.temporal_reads._workflow_status import describe_workflow_or_none
from rescind._core.wire._request_log import Doubt
from rescind._core.worker.coordination._shared_notices import send_shared_notice
from rescind._core.worker.coordination._start_recovery import send_notice
from rescind._core.worker.runtime._attempt import get_client
from rescind._core.worker.runtime._runtime import WorkerRuntime

_UNREPEATED_ADVICE = (
    "To prevent this alert after a manual undo, record that with hold and resolve. To prevent it after a lost "
    "response, make the compensation safe to repeat: read idempotency_key() in the compensation's own body, send it "
    "with each request, and return normally if the work is already done. Also declare idempotent=True if the step "
    "itself sends its idempotency key. If the provider has no idempotency keys, declare undoes_remainder=True only if "
    "the compensation undoes just what remains, or authoritative_lookup=True only if it makes one write and the lookup "
    "never lags"
)

_SHARED_PREFIX = "undeclared-call/"
"""Starts the key of a notice that all sagas share."""

_CHECK_SECOND_UNDO = "check with the provider. If the step was undone twice, correct that by hand"

_REFERENCE_TIMEOUT_SECONDS = 2


async def report_unrepeated_undo(runtime: WorkerRuntime, step: StepRef) -> None:
    """Alert to a compensation that never returned, and have the ledger list its step until an operator decides.

    Call this before the undo is recorded, so that a crash loses neither. `protocol/_undo_rules.py` says when.

    Raises:
        LedgerUnavailable: The ledger is unavailable. The call can be repeated.
        temporalio.service.RPCError: The same for Temporal.
    """
    await runtime.steps.record_fact(runtime.effect_address(step), "is_unrepeated", value=True)
    await _send(runtime, step, _describe_unrepeated_undo(step))


async def report_unguarded_repeat(runtime: WorkerRuntime, step: StepRef) -> None:
    """Alert to a compensation that may have taken effect twice. Raises as `report_unrepeated_undo` does."""
    text = NoticeText(
        key=f"unguarded-repeat/{step.step}",
        what=(
            f"the compensation of {step.step} was repeated after an unknown outcome, and at least one of the two "
            "calls sent no idempotency key"
        ),
        world="no lookup found the effect before the repeat, so the step may be undone twice",
        to_do=(
            f"{_CHECK_SECOND_UNDO}. To prevent this alert, send idempotency_key() in every branch of the compensation, "
            "or use a separate step for a provider without idempotency keys. Declare undoes_remainder=True only if the "
            "compensation undoes just what remains"
        ),
    )
    await _send(runtime, step, text)


async def report_overruled_lookup(runtime: WorkerRuntime, step: StepRef) -> None:
    """Alert to an undo of what an authoritative lookup did not find. Raises as `report_unrepeated_undo` does."""
    text = NoticeText(
        key=f"overruled-lookup/{step.step}",
        what=(
            f"the lookup of {step.step} found nothing by idempotency key, but the step is not recorded as having sent "
            "one, so the lookup may have missed its effect"
        ),
        world="the compensation has run, so the step is undone twice if somebody had already undone it by hand",
        to_do=(
            f"{_CHECK_SECOND_UNDO}. To prevent this alert, let the call send its idempotency key, and declare "
            "writes=Create(lookup=...)"
        ),
    )
    await _send(runtime, step, text)


async def report_undo_of_missing_effect(runtime: WorkerRuntime, step: StepRef) -> None:
    """Tell operators of a compensation that has succeeded although the lookup no longer found the step's effect."""
    text = NoticeText(
        key=f"missing-effect/{step.step}",
        what=f"the compensation of {step.step} has succeeded, although its lookup no longer found the effect",
        world="if somebody had already undone the step, such as by a manual refund, it is now undone twice",
        to_do=(
            f"{_CHECK_SECOND_UNDO}. To prevent this alert, declare undoes_remainder=True if the compensation undoes "
            "just what remains, or authoritative_lookup=True if it makes one write and the lookup never lags. If the "
            "call returned an error as a value, declare failed_if"
        ),
    )
    await _send_or_resend(runtime, step, text)


async def report_skipped_baseline(runtime: WorkerRuntime, step: StepRef) -> None:
    """Alert to an undo of what may have existed before the call. Raises as `report_unrepeated_undo` does."""
    text = NoticeText(
        key=f"skipped-baseline/{step.step}",
        what=(
            f"the effect of {step.step} may have existed before the call. Its lookup did not check that, because it "
            "was expected to search by idempotency key, but it read none"
        ),
        world="the compensation has run. If the effect existed before the call, it has been removed",
        to_do=(
            "check with the provider, and restore any earlier effect by hand. To prevent this alert, "
            "declare writes=Create(lookup=...) if the lookup finds only its own step's effect, and otherwise "
            "writes=CreateNamed(...) or writes=GetOrCreate(...)"
        ),
    )
    await _send(runtime, step, text)


async def report_late_effect(runtime: WorkerRuntime, step: StepRef) -> None:
    """Alert to an effect that a last look in the background has found. Raises as `report_unrepeated_undo` does."""
    text = NoticeText(
        key=f"late-effect/{step.step}",
        what=f"the effect of {step.step} showed in its lookup only after its compensation had returned",
        world="the effect remains, although the step counts as undone. The compensation is not called again",
        to_do=(
            "check with the provider, and undo the effect by hand. To prevent this alert, declare max_provider_delay=, "
            "so that the undo waits for the effect, and undoes_remainder=True if the compensation undoes just what "
            "remains. If the provider only takes longer to finish the undo, declare verify_within="
        ),
    )
    await _send(runtime, step, text)


async def report_overruled_error(runtime: WorkerRuntime, step: StepRef, error_type: str) -> None:
    """Alert to a step that succeeds with what its lookup found, although its activity raised an error.

    That is right if the error says "already exists". It is wrong if the activity holds a deposit, which is all that the
    lookup sees, and then declines the customer. Only a declaration tells these apart.
    """
    text = NoticeText(
        key=f"overruled-error/{step.step}",
        what=f"{step.step} failed with {error_type}, but its lookup finds an effect",
        world="the step counts as successful, although its activity never returned and may have stopped halfway",
        to_do=(
            f"{_format_adoption_advice(step)}. An idempotent step whose compensation is harmless in any case can "
            "declare undo_if_unsure=True instead"
        ),
    )
    await _send_or_resend(runtime, step, text)


async def report_undone_decline(runtime: WorkerRuntime, step: StepRef) -> None:
    """Alert to a step that is undone because its lookup finds something, although the provider has declined it."""
    text = NoticeText(
        key=f"undone-decline/{step.step}",
        what=f"{step.step} was declined, but its lookup finds a record, so the step is undone",
        world="if that record only notes the decline, the compensation may pay back what was never paid",
        to_do=(
            "check with the provider, and reverse a wrong refund by hand. To prevent this alert, declare the decline "
            "with rejected= or classify_error=, or let the lookup return None for a declined record and "
            "Applied(result=..., partial=True) for incomplete work"
        ),
    )
    await _send_or_resend(runtime, step, text)


async def report_late_return(runtime: WorkerRuntime, step: StepRef) -> None:
    """Alert to a step that succeeds with what its lookup found, although its call was cancelled at its timeout."""
    text = NoticeText(
        key=f"late-return/{step.step}",
        what=f"{step.step} returned only after it was cancelled at its timeout, but its lookup finds an effect",
        world="the step counts as successful, although its activity may have stopped halfway",
        to_do=f"{_format_adoption_advice(step)}. If the call only needs more time, raise its timeout",
    )
    await _send_or_resend(runtime, step, text)


async def report_unanswered_calls(runtime: WorkerRuntime, step: StepRef) -> None:
    """Alert to a step that succeeds with what its lookup found, although several of its attempts failed."""
    text = NoticeText(
        key=f"unanswered-calls/{step.step}",
        what=f"several attempts of {step.step} ended without a result, but its lookup finds an effect",
        world="the step counts as successful, although each attempt may have stopped at the same later write",
        to_do=_format_adoption_advice(step),
    )
    await _send_or_resend(runtime, step, text)


def _format_adoption_advice(step: StepRef) -> str:
    return (
        "check with the provider that all of the step's work is done. If not, finish it manually, or run "
        f"`{format_command('rescind', 'undo', step.saga)}`. To prevent this alert, let the lookup return "
        "Applied(result=..., partial=True) until all writes are done, and partial=False afterwards"
    )


async def report_declined_effect(runtime: WorkerRuntime, step: StepRef, error_name: str) -> None:
    """Alert to a step that has failed with a decline, although its lookup finds an effect.

    The effect is not undone, because a provider also lists a payment that it has declined.
    """
    text = NoticeText(
        key=f"declined-effect/{step.step}",
        what=f"{step.step} was declined with {error_name}, but its lookup shows that the call left an effect",
        world="the step has failed and counts as having had no effect, so no rollback removes what the lookup finds",
        to_do=(
            "check with the provider, and remove by hand what the call has left. To prevent this alert, raise "
            "rescind.evidence.Unproven for a request that fails after a write. If one call of the client sends "
            "several requests, turn off its retries, or leave this error out of classify_error= and the listed errors. "
            "If the provider only keeps a record of the decline, let the lookup skip that record"
        ),
    )
    await _send_or_resend(runtime, step, text)


async def report_earlier_write(runtime: WorkerRuntime, step: StepRef, written: Doubt) -> None:
    """Tell operators of a step whose error has followed a request that may have written. All sagas share the notice."""
    text = NoticeText(
        key=_name_shared_doubt(step, written, "earlier"),
        what=f"{step.step} has failed without an effect, but had already sent {', '.join(written.names)}",
        world="no rollback removes what those requests have written, and a retry sends them again",
        to_do=(
            "if a request writes something, remove that by hand, and give the request a step of its own. "
            f"{written.remedy}"
        ),
    )
    await _send_or_resend(runtime, step, text)


async def report_resent_request(
    runtime: WorkerRuntime, step: StepRef, resent: Doubt, *, is_undo: bool = False
) -> None:
    """Alert to a write that a client has repeated. Unless it was the main write, all sagas share the notice."""
    sender = f"the compensation of {step.step}" if is_undo else step.step
    own_key = f"resent-{'undo' if is_undo else 'request'}/{step.step}"
    text = NoticeText(
        key=own_key if resent.is_main else _name_shared_doubt(step, resent, "resent"),
        what=f"{sender} sent {', '.join(resent.names)} again after it got no answer",
        world="the request may have taken effect twice, and the saga knows of only one effect",
        to_do=(
            "check with the provider, and reverse any duplicate by hand. To prevent this alert, turn off the "
            f"client's own retries, or send an idempotency key. {resent.remedy}"
        ),
    )
    await _send_or_resend(runtime, step, text)


def _name_shared_doubt(step: StepRef, doubt: Doubt, cause: str) -> str:
    """Return a key in the group of undeclared calls. It omits the hosts, because each customer may have its own."""
    senders = sorted({pattern.rpartition(" ")[2] for pattern in doubt.patterns})
    return f"{_SHARED_PREFIX}{step.tool}#{cause} {' '.join(senders)}"


async def report_second_effect(runtime: WorkerRuntime, step: StepRef) -> None:
    """Alert to a retry that returned another ID than the lookup had found, as after the provider forgot its key."""
    text = NoticeText(
        key=f"second-effect/{step.step}",
        what=f"the lookup of {step.step} found an effect by idempotency key, but the retry returned another ID",
        world="the step may have taken effect twice, and the saga keeps or undoes only the retry's effect",
        to_do=(
            "search the provider for the step's idempotency key, and remove any earlier effect by hand. To prevent "
            "this alert, declare idempotent=False if the provider ignores or forgets its keys. If the result is no ID, "
            "let the call and the lookup return the record's ID"
        ),
    )
    await _send_or_resend(runtime, step, text)


async def report_second_undo(runtime: WorkerRuntime, step: StepRef, undone: WorkflowEffect) -> None:
    """Alert to a step such as `refund(order)` after the undo of `charge(order)`. It may be for an older payment."""
    text = NoticeText(
        key=f"second-undo/{step.step}",
        what=f"{step.step} calls the compensation of {undone.key} after the undo of that step",
        world="Rescind does not block the call, so that step may be undone twice",
        to_do=(
            f"{_CHECK_SECOND_UNDO}. To prevent this alert, pass the undone step's ID in undo_args. If such calls "
            f"concern other effects, declare {NAMING_OPTIONS} for that step. If its compensation undoes just what "
            "remains, declare undoes_remainder=True"
        ),
    )
    # `_send` adapts the advice to the step's tool, and this advice is about the declaration of the undone step.
    await _send_or_resend(runtime, step.model_copy(update={"tool": undone.tool}), text)


async def report_contradicted_confirm(runtime: WorkerRuntime, step: StepRef, who: str) -> None:
    """Alert to a step that an operator has confirmed, although its lookup does not find the effect.

    Raises as `report_unrepeated_undo` does.
    """
    text = NoticeText(
        key=f"contradicted-confirm/{step.step}",
        what=f"{who} confirmed {step.step}, but its lookup does not find the effect",
        world="the step counts as applied, and nothing is undone or called again",
        to_do=(
            "check with the provider that the work was done, and otherwise do it manually. A lookup by idempotency key "
            "cannot find manual work"
        ),
    )
    await _send(runtime, step, text)


async def report_used_completion(runtime: WorkerRuntime, step: StepRef) -> None:
    """Alert to a step that succeeds with the result with which somebody completed its activity.

    Raises as `report_unrepeated_undo` does.
    """
    text = NoticeText(
        key=f"used-completion/{step.step}",
        what=f"somebody completed {step.step} in Temporal, and Rescind cannot check their result",
        world="the workflow goes on with the given result, which any compensation also receives",
        to_do=(
            "check with the provider that the work was done exactly once, and after any undo that it was reversed. To "
            "abort a call, cancel its workflow or use `temporal activity fail` instead"
        ),
    )
    await _send(runtime, step, text)


async def report_overtaken_completion(runtime: WorkerRuntime, step: StepRef) -> None:
    """Alert to a completed step whose own call has taken effect too. Raises as `report_unrepeated_undo` does."""
    text = NoticeText(
        key=f"overtaken-completion/{step.step}",
        what=f"somebody completed {step.step} in Temporal, but its own call has taken effect too",
        world="the saga keeps or undoes only the call's effect, so any work that was done by hand remains",
        to_do="check with the provider whether the work was done twice, and reverse what was done by hand",
    )
    await _send(runtime, step, text)


async def report_unused_completion(runtime: WorkerRuntime, step: StepRef) -> None:
    """Alert to a step that fails although somebody completed it. Raises as `report_unrepeated_undo` does."""
    text = NoticeText(
        key=f"unused-completion/{step.step}",
        what=f"somebody completed {step.step} in Temporal, but the step has failed",
        world="any work that was done by hand remains, although the workflow may roll back or use a fallback",
        to_do=(
            "reverse that work, or finish the saga's remaining work by hand. A completion counts only with a result "
            "that the application's own activity could return. It does not count if that matches failed_if, no worker "
            "has begun the step or can settle it, the lookup finds an effect that Rescind cannot use, or there is an "
            "operator policy"
        ),
    )
    await _send(runtime, step, text)


async def report_abandoned_hold(runtime: WorkerRuntime, step: StepRef) -> None:
    """Alert if a step is held when its workflow's own code stops waiting for it, which no hold can prevent."""
    outline = await runtime.ledger.outline(runtime.ledger_saga_id(step.saga), keys=[step.key])
    hold = outline.effects[0].hold if outline and outline.effects else None
    if hold:
        text = NoticeText(
            key=f"abandoned-hold/{step.step}",
            what=f"the workflow's own code stopped waiting for {step.step} while {hold.who} held it",
            world="the hold has ended, and the workflow may start a fallback",
            to_do=f"tell {quote_text(hold.who)} not to do the work, or to reverse it if the saga has a fallback",
        )
        await _send(runtime, step, text)


async def report_unreadable_call(runtime: WorkerRuntime, step: StepRef) -> None:
    """Alert to a call whose version, fields or parameters no worker has accepted so far.

    A replay before the deploy does not find such a mismatch.
    """
    text = NoticeText(
        key=f"unreadable-call/{step.step}",
        what=f"{step.step} was scheduled with other fields or parameters than its workers accept, or another version",
        world="these workers do not call it, and the step fails when its attempts end, within ten minutes",
        to_do=(
            "finish or revert the deploy. To prevent this alert, give new fields a "
            "default, deploy activity workers first, and remove a field only once no call sends it. After "
            "raising `version`, keep an old worker until its calls have ended"
        ),
    )
    await _send_or_resend(runtime, step, text)


async def _send_or_resend(runtime: WorkerRuntime, step: StepRef, text: NoticeText) -> None:
    """Send an alert, and retry it in the background if Temporal or the ledger is unavailable.

    Failing the attempt instead would repeat a call that has already returned or raised a final error.
    """
    send = partial(_send, runtime, step, text)
    try:
        await send()
    except (RPCError, LedgerUnavailable) as error:
        activity.logger.error(f"an alert is delayed, and is lost if this worker stops ({error}): {text.what}")
        runtime.steps.resend_in_background(step.saga, text.key, send)


async def _send(runtime: WorkerRuntime, step: StepRef, text: NoticeText) -> None:
    if not runtime.can_alert:
        return
    reference = None
    # An outage must not lose the alert, whose delivery reads the reference again.
    with suppress(LedgerError, TimeoutError):
        async with asyncio.timeout(_REFERENCE_TIMEOUT_SECONDS):
            sagas = await SagaSearch(runtime.ledger).describe([runtime.ledger_saga_id(step.saga)])
            reference = sagas[0].reference if sagas else None  # no saga exists before its first attempt
    # The step may have run on another service's queue, whose workers lack the application's alert channels.
    run = await describe_workflow_or_none(get_client(), *split_saga_id(step.saga))
    queue = get_application_queue((run or activity.info()).task_queue)
    if tool := runtime.catalogue.get(step.tool):
        text = text.model_copy(update={"to_do": get_step_kind(tool).adapt_advice(tool, text.to_do)})
    notice = Notice(
        saga=step.saga,
        task_queue=queue,
        reference=reference,
        cause=text,
        is_shared=text.key.startswith(_SHARED_PREFIX),
    )
    if notice.is_shared:
        await send_shared_notice(get_client(), runtime, notice)
    else:
        await send_notice(get_client(), notice)


def _describe_unrepeated_undo(step: StepRef) -> NoticeText:
    resolve = format_command("rescind", "resolve", step.saga, step.step, options=("--note", "WHAT WAS DONE"))
    retry = format_command("rescind", "retry", step.saga, step.step)
    return NoticeText(
        key=f"unrepeated-undo/{step.step}",
        what=f"the compensation of {step.step} never returned, and may have stopped halfway or not run at all",
        world="the lookup does not find the effect, so the step counts as undone but unverified",
        to_do=format_options(
            "check with the provider that the compensation did all of its work.",
            [
                Option("resolve", "Finish any remaining work manually, and record that", resolve),
                Option("retry", f"Or call the compensation again. {REPEAT_WARNING}", retry),
            ],
        )
        + f"\n{_UNREPEATED_ADVICE}",
    )
