"""The workflow that undoes a saga after the fact, from the ledger: the whole of it, or a part."""

from __future__ import annotations

from collections.abc import Iterable
from datetime import timedelta

from pydantic import JsonValue
from temporalio import workflow
from temporalio.client import Client, WorkflowHandle
from temporalio.common import WorkflowIDConflictPolicy, WorkflowIDReusePolicy
from temporalio.exceptions import ActivityError, ApplicationError

from rescind.approvals._decisions import Opinion
from rescind.contract._catalogue import Catalogue
from rescind.contract._errors import SagaTakenOver, StepFailed, UndoIncomplete, deepest, type_of_failure
from rescind.contract._models import Grade, Restoration
from rescind.contract._tool import Risk
from rescind.ledger import EffectOutline
from rescind.protocol._activity_spec import short
from rescind.protocol._formatting import in_markdown, in_words
from rescind.protocol._keys import approval_digest, key_of
from rescind.protocol._messages import UndoOrder
from rescind.protocol._operator_input import NOTE
from rescind.protocol._report import Compensation, Outcome, SagaReport
from rescind.protocol._saga_activities import GIVE_UP, TAKEN_OVER
from rescind.protocol._search_attributes import Shown
from rescind.protocol._states import STANDING, RecordState
from rescind.protocol._step_record import Record, is_clean
from rescind.protocol._system_workflows import (
    AFTER_THE_FACT,
    OPERATIONS_QUEUE,
    UNDO_SAGA,
    UndoSagaOrder,
    undo_id,
)
from rescind.reconciliation._messages import Verb, Word, WordOrder
from rescind.reconciliation._reconciler import TAKE_WORD
from rescind.recovery._messages import TAKE_OVER, TakenSaga, undo_refused
from rescind.saga._approvals import Gates
from rescind.saga._concurrency import undisturbed
from rescind.saga._saga import QUERY
from rescind.saga._start_activity import start_errand
from rescind.saga._state import Stack
from rescind.saga._system_workflows import open_reconciliation
from rescind.saga._unwind import conclude, raise_outcome, take_back

_STEP = "undo"
"""The ledger's functions know a question about an undo by it."""


_TOOL = "rescind.undo"


_PEOPLE = 2


_WITHIN = timedelta(days=1)


_NAMED = 30
"""Critical steps that the question names; more are counted."""


def critical_steps(catalogue: Catalogue, effects: Iterable[EffectOutline]) -> list[str]:
    """The steps, in words, that stand, can be undone, and whose tool is critical; the newest first."""
    found = [
        f"{effect.key.rpartition('/')[2]}: {in_words(effect.tool, effect.request)}"
        for effect in effects
        if effect.state in STANDING and not effect.no_op and _is_critical(catalogue, effect.tool)
    ]
    found.reverse()
    more = len(found) - _NAMED
    return [*found[:_NAMED], f"and {more} more"] if more > 0 else found


def _is_critical(catalogue: Catalogue, name: str) -> bool:
    tool = catalogue.get(name)
    return tool is not None and tool.risk is Risk.CRITICAL and tool.compensate is not None


def digest(order: UndoSagaOrder, critical: list[str]) -> str:
    """Of what people agree to; the claim uses up an approval of exactly this."""
    return approval_digest(_TOOL, _request(order, critical), key_of(order.saga, _STEP))


def _request(order: UndoSagaOrder, critical: list[str]) -> dict[str, JsonValue]:
    return {
        "saga": order.saga,
        "who": order.who,
        "why": order.why,
        "critical": "\n".join(critical),
        "steps": ", ".join(order.steps) if order.steps else "all of it",
    }


async def agree(stack: Stack, order: UndoSagaOrder, critical: list[str]) -> None:
    """Return when somebody else than who has ordered the undo agrees to it, by the Update `approve`.

    Raises:
        ApplicationError: Of type `UndoRefused`: it was rejected, or nobody has agreed in a day. Nothing was touched.
        SagaTakenOver: Somebody else has the saga by now.
        asyncio.CancelledError: The undo was cancelled. Nothing was touched.
    """
    gates = Gates(stack, _WITHIN)
    gates.listen()
    record = Record(
        step=_STEP,
        seq=(),
        tool=_TOOL,
        summary=f"undo {order.saga}",
        request=_request(order, critical),
        started=workflow.now(),
    )
    stack.records.append(record)
    asked_by = Opinion(step=_STEP, who=order.who, note=order.why[:NOTE].strip() or None)
    try:
        await gates.wait(record, risk=Risk.CRITICAL, people=_PEOPLE, asked_by=asked_by)
    except StepFailed as failed:
        stack.show(f"not undone: {record.error}")
        raise undo_refused(str(record.error)) from failed


async def start_undo(
    client: Client, order: UndoSagaOrder, *, join: bool
) -> WorkflowHandle[object, SagaReport]:
    """Start the workflow that undoes a saga; one at a time runs for each.

    Args:
        client: A client of the saga's namespace.
        order: What is to be undone.
        join: Answer with the one that runs already, whatever it was asked for.

    Raises:
        temporalio.exceptions.WorkflowAlreadyStartedError: One runs, and `join` is not set.
        temporalio.service.RPCError: The server does not answer.
    """
    part = f", {len(order.steps)} steps of it" if order.steps is not None else ""
    conflict = WorkflowIDConflictPolicy.USE_EXISTING if join else WorkflowIDConflictPolicy.FAIL
    return await client.start_workflow(
        UNDO_SAGA,
        order,
        id=undo_id(order.saga),
        task_queue=OPERATIONS_QUEUE,
        result_type=SagaReport,
        id_conflict_policy=conflict,
        id_reuse_policy=WorkflowIDReusePolicy.ALLOW_DUPLICATE,
        static_summary=short(in_markdown(f"undo {order.saga.rpartition('/')[0]}{part}")),
        static_details=in_markdown(f"{order.who}: {order.why}"),
    )


@workflow.defn(name=UNDO_SAGA)
class UndoSaga:
    """Claims a saga and takes it back with the same unwinding as the saga's own workflow.

    It completes with the report when nothing of what was asked for stands any more, also when it was undone before.
    It fails with `UndoIncomplete` where anything is left, with `UndoRefused` where nothing was touched, and with
    `SagaTakenOver` where somebody else has the saga. A cancellation does not stop it half-way; while it waits for a
    second person, it ends it.
    """

    def __init__(self) -> None:
        self._stack: Stack | None = None

    @workflow.run
    async def run(self, order: UndoSagaOrder) -> SagaReport:
        """Undo one saga."""
        taken = await undisturbed(_taken(order))
        while taken.critical:
            await self._agreed(order, taken)
            taken = await undisturbed(_taken(order))
        done = await undisturbed(self._undo(order, taken))
        if isinstance(done, UndoSagaOrder):
            workflow.continue_as_new(done)
        return done

    @workflow.query(name=QUERY)
    def report(self) -> SagaReport:
        """What was taken back so far."""
        if self._stack is None:
            return SagaReport(saga="", outcome=Outcome.RUNNING)
        return self._stack.report(Outcome.RUNNING)

    async def _agreed(self, order: UndoSagaOrder, taken: TakenSaga) -> None:
        self._stack = Stack.taken_over(order.saga, taken.seen, [], whole=False, queue=order.task_queue)
        await agree(self._stack, order, taken.critical)

    async def _undo(self, order: UndoSagaOrder, taken: TakenSaga) -> SagaReport | UndoSagaOrder:
        whole = order.steps is None
        stack = Stack.taken_over(
            order.saga, taken.epoch or 0, taken.records, whole=whole, queue=order.task_queue
        )
        stack.beyond, stack.beside, stack.shown = taken.beyond, taken.beside, taken.shown
        self._stack = stack
        stack.show("being undone")
        mine = [record for record in stack.newest_first() if record.step in taken.take_back]
        known = [each for each in mine if each.step in order.let_stand and each.state is RecordState.APPLIED]
        if known and not workflow.patched("rescind-lets-stand"):  # a worker of before has gone on without
            known = []
        await take_back(stack, [each for each in mine if each not in known])
        for record in known:
            await _let_stand(stack, order, record)
        if taken.more:
            return order.model_copy(update={"epoch": taken.epoch, "below": mine[-1].seq})
        return await _concluded(stack, order, claimed=taken.epoch is not None)


async def _taken(order: UndoSagaOrder) -> TakenSaga:
    try:
        return await start_errand(
            TAKE_OVER, order, "take-over", f"take over {order.saga}", queue=order.task_queue
        )
    except ActivityError as error:
        if type_of_failure(error) == TAKEN_OVER:
            raise SagaTakenOver(deepest(error)) from error
        raise _as_it_is(error) from error


def _as_it_is(error: ActivityError) -> ApplicationError:
    """The activity's refusal as the workflow's own."""
    return ApplicationError(deepest(error), type=type_of_failure(error), non_retryable=True)


async def _let_stand(stack: Stack, order: UndoSagaOrder, record: Record) -> None:
    """Close a point of no return by the word of the one who asked; where that is not taken, a person is asked."""
    effect, queue = stack.order(record).model_dump(), stack.task_queue
    word = Word(step=record.step, who=order.who, note=order.why[:NOTE].strip() or None)
    words = f"{order.who} knows that it stays: {record.summary}"
    try:
        await start_errand(GIVE_UP, UndoOrder(**effect), f"{record.step}/give-up", words, queue=queue)
        stack.turn(record, RecordState.STUCK, error="it is a point of no return and can't be undone")
        waived = WordOrder(**effect, verb=Verb.WAIVE, word=word)
        await start_errand(TAKE_WORD, waived, f"{record.step}/waive", words, queue=queue)
    except ActivityError as error:
        if type_of_failure(error) == TAKEN_OVER:
            raise SagaTakenOver(deepest(error)) from error
        workflow.logger.error("%s is left to a person: %s", record.step, deepest(error))
        stack.turn(record, RecordState.STUCK, error=deepest(error))
        return
    record.restoration = Restoration(
        grade=Grade.RESIDUE, detail=f"left standing, says {order.who}: {order.why}"
    )
    stack.turn(record, RecordState.RESOLVED)


async def _concluded(stack: Stack, order: UndoSagaOrder, *, claimed: bool) -> SagaReport:
    report = await _reported(stack, order, claimed=claimed)
    stays = {
        each.step: each.summary
        for each in stack.records
        if each.step in order.let_stand and each.state is RecordState.RESOLVED
    }
    if not stays:
        return report
    stack.list_as(Shown.NOT_CLEAN)
    words = "; ".join(stays.values())
    steps = [
        each.model_copy(update={"compensation": Compensation.FAILED}) if each.step in stays else each
        for each in report.steps
    ]
    raise UndoIncomplete(
        f"{report.error}. All is undone but what has no undo, and stays by the word of {order.who}: {words}",
        report.model_copy(update={"outcome": Outcome.LEFT, "steps": steps}),
    )


async def _reported(stack: Stack, order: UndoSagaOrder, *, claimed: bool) -> SagaReport:
    why = ApplicationError(f"{AFTER_THE_FACT}{order.who}: {order.why}", non_retryable=True)
    if claimed and stack.whole:
        report = await conclude(stack, why)
        if report.outcome is Outcome.INCOMPLETE:
            raise_outcome(report, why, why)
        return report
    left = [record for record in stack.records if not is_clean(record)]
    report = stack.report(Outcome.INCOMPLETE if left else Outcome.UNDONE, error=why.message, unwound=True)
    stack.show("NOT clean: a person is needed" if left else "undone")
    stack.list_as(Shown.NOT_CLEAN if left else Shown.UNDONE)
    if left:
        await open_reconciliation(stack.saga, task_queue=stack.task_queue, reference=None)
        raise UndoIncomplete(_left_in_words(left), report)
    return report


def _left_in_words(left: list[Record]) -> str:
    words = "; ".join(
        f"{each.summary} is {each.state.value}: {each.error or 'no reason known'}" for each in left
    )
    return f"The undo of a part is NOT complete, a person is needed for: {words}. The rest of the saga stands"
