"""The failures that the activities around tools raise, each with the state of the record in its details."""

import asyncio
import random
from collections.abc import Generator
from contextlib import contextmanager
from datetime import timedelta

from temporalio.exceptions import ApplicationError

from rescind.contract._errors import fit
from rescind.evidence import Evidence, NothingHappened
from rescind.evidence._classification import StatedEvidence
from rescind.evidence._exception_utils import causes, said
from rescind.ledger import IllegalTransition, Refusal, Refused, TakenOver
from rescind.protocol._messages import FailedAttempt
from rescind.protocol._saga_activities import TAKEN_OVER
from rescind.protocol._states import RecordState

_SOON = 0.05
"""Seconds added to a wait, so that the next attempt does not come a moment too early."""


_LOOK_AGAIN = 5.0
"""Seconds until the next look whether what is in flight has reported; of a long wait a sixtieth."""


_OUR_TYPES = frozenset({TAKEN_OVER, "ContractBroken", "ResultTooLarge", "KeyReused"})
"""By these the workflow knows what has become of a step, so no tool's error goes by them."""


_KINDS = {
    Refusal.SAGA_NOT_OPEN: TAKEN_OVER,
    Refusal.SAGA_COMMITTED: TAKEN_OVER,
    Refusal.SAGA_CLOSED: TAKEN_OVER,
    Refusal.KEY_REUSED: "KeyReused",
}
"""By what type a refusal is known that is more than "not now"."""


@contextmanager
def as_an_error() -> Generator[None]:
    """Make an ordinary error of all that a tool can raise, so that its attempt reports and the worker goes on.

    `sys.exit()` would end the worker, which every other one that tries the call would follow; and who cancels a task
    within a tool cancels no step. What ends the worker itself passes.
    """
    try:
        yield
    except (Exception, GeneratorExit, KeyboardInterrupt):
        raise
    except asyncio.CancelledError as error:
        task = asyncio.current_task()
        if task is not None and task.cancelling():
            raise
        raise _ended_by(error) from None
    except BaseException as error:  # noqa: BLE001  (it is none of `Exception`, so that nobody else would weigh it)
        raise _ended_by(error) from None


def _ended_by(error: BaseException) -> RuntimeError:
    words = said(error)
    return RuntimeError(f"it was ended by {type(error).__name__}{words and f': {words}'}")


@contextmanager
def in_fit_words() -> Generator[None]:
    """Give an error that leaves the block fit words, in place, since its type says what it proves.

    Some clients put a whole answer into them, and a failure of 4 MB can't be reported to Temporal at all, so they are
    cut; nor can half of a character, which a provider leaves that cuts a text. Others say nothing, as most do of a
    time-out; Temporal would call that "Application error", so their type's name is put there.
    """
    try:
        yield
    except Exception as error:
        _put_in_fit_words(error)
        raise


def _put_in_fit_words(error: BaseException) -> None:
    """Do so with the error and all that it was made from."""
    seen: list[BaseException] = []
    each: BaseException | None = error
    while each is not None and each not in seen:
        seen.append(each)
        each.args = tuple(fit(arg) if isinstance(arg, str) else arg for arg in each.args)
        if not said(each):
            each.args = (_unsaid(each),)
        each = each.__cause__ or each.__context__


def words_of(error: BaseException) -> str:
    """What an error says, in fit words; its type's name where it says nothing."""
    return fit(said(error)) or _unsaid(error)


def _unsaid(error: BaseException) -> str:
    """What stands for an error that says nothing: its type, or its cause where a tool only states what that proves."""
    each = error
    for each in causes(error):
        if said(each):
            return fit(said(each))
        if not isinstance(each, StatedEvidence):
            break
    return type(each).__name__


def weighed(error: BaseException, evidence: Evidence, state: RecordState) -> ApplicationError:
    """A failed attempt, in the provider's own words."""
    return ApplicationError(
        words_of(error),
        FailedAttempt(state=state),
        type=kind_of(error),
        non_retryable=not evidence.try_again,
        next_retry_delay=None if evidence.retry_after is None else timedelta(seconds=evidence.retry_after),
    )


def kind_of(error: BaseException) -> str:
    """The type by which callers and policies know an error: that of a tool's `ApplicationError`, or else its class."""
    named = error.type if isinstance(error, ApplicationError) else None
    return named if named and named not in _OUR_TYPES else type(error).__name__


def in_flight(wait: float) -> ApplicationError:
    """An earlier attempt may still act for so many seconds; this one comes back before, since that one may report."""
    return ApplicationError(
        f"an earlier attempt has not reported and may still be in flight, for {wait:.1f} s at most; nothing was sent",
        FailedAttempt(state=None),
        type="InFlight",
        next_retry_delay=timedelta(seconds=min(wait + _SOON, max(_LOOK_AGAIN, wait / 60))),
    )


def overloaded(threads: int) -> ApplicationError:
    """No thread is free for a `def` tool; nothing was begun, so that this counts for no try."""
    return ApplicationError(
        f"all {threads} threads of this worker are busy with other tools; nothing was begun, and it is tried again. "
        "Give RescindPlugin more threads=..., or start another worker",
        FailedAttempt(state=None),
        type="Overloaded",
        next_retry_delay=timedelta(seconds=random.uniform(0.5, 1.5)),  # noqa: S311  (not all at once)
    )


class TooLate(NothingHappened):
    """An attempt came so late that its call could outlive it, by our own doing; it made none, and counts for no try."""


def lookup_failed(error: BaseException) -> ApplicationError:
    """The lookup did not answer, and is asked again by the next attempt; nothing was decided."""
    return ApplicationError(
        f"the lookup failed: {type(error).__name__}: {words_of(error)}",
        FailedAttempt(state=None),
        type="LookupFailed",
    )


def refused_by_ledger(refused: Refused, step: str) -> ApplicationError:
    """The ledger does not let the attempt begin; nothing was sent to the provider."""
    state = refused.state if isinstance(refused.state, RecordState) else None
    return ApplicationError(
        f"{step} was not begun: {refused.why.sentence} (it is {refused.state.value.replace('_', ' ')})",
        FailedAttempt(state=state),
        type=_KINDS.get(refused.why, "RefusedByLedger"),
        non_retryable=True,
    )


def seal_refused(refused: Refused) -> ApplicationError:
    """The ledger does not seal the saga; nothing was changed."""
    return ApplicationError(
        f"the saga was not sealed: {refused.why.sentence}",
        FailedAttempt(state=None),
        type=_KINDS.get(refused.why, "SealRefused"),
        non_retryable=True,
    )


def taken_over(error: TakenOver | IllegalTransition) -> ApplicationError:
    """Somebody else has the saga, or has ended it; nothing was changed."""
    return ApplicationError(str(error), FailedAttempt(state=None), type=TAKEN_OVER, non_retryable=True)


def contract_broken(message: str, *, state: RecordState | None) -> ApplicationError:
    """A request or a result does not fit the tool's models."""
    return ApplicationError(message, FailedAttempt(state=state), type="ContractBroken", non_retryable=True)


def too_large(tool: str) -> ApplicationError:
    """The effect stands and its result can't travel through Temporal; it can be undone all the same."""
    return ApplicationError(
        f"{tool} has acted and its result is too large for Temporal; the effect is on record and is undone",
        FailedAttempt(state=RecordState.APPLIED),
        type="ResultTooLarge",
        non_retryable=True,
    )


def read_too_large(tool: str) -> ApplicationError:
    """What was read can't travel through Temporal; nothing was changed by reading it."""
    return ApplicationError(
        f"{tool} has read more than Temporal carries; nothing was changed. Ask for less, or for a reference to it",
        FailedAttempt(state=RecordState.ABSENT),
        type="ResultTooLarge",
        non_retryable=True,
    )
