"""The workflow of one look of the sweeper."""

from __future__ import annotations

import asyncio
from collections.abc import Iterable, Sequence
from datetime import UTC, datetime, timedelta

from pydantic import BaseModel, ConfigDict, Field
from temporalio import workflow
from temporalio.api.common.v1 import Payload, Payloads
from temporalio.client import (
    Client,
    Schedule,
    ScheduleActionExecutionStartWorkflow,
    ScheduleActionStartWorkflow,
    ScheduleAlreadyRunningError,
    ScheduleIntervalSpec,
    ScheduleOverlapPolicy,
    SchedulePolicy,
    ScheduleSpec,
    ScheduleState,
    ScheduleUpdate,
    ScheduleUpdateInput,
)
from temporalio.common import RetryPolicy, WorkflowIDReusePolicy
from temporalio.exceptions import ActivityError, WorkflowAlreadyStartedError
from temporalio.service import RPCError, RPCStatusCode
from temporalio.workflow import ChildWorkflowCancellationType, ParentClosePolicy

from rescind.contract._errors import deepest
from rescind.ledger import LedgerBehind
from rescind.protocol._activity_spec import Errand, short
from rescind.protocol._formatting import in_markdown
from rescind.protocol._keys import provider_key
from rescind.protocol._system_workflows import OPERATIONS_QUEUE
from rescind.reconciliation._alerts import MOST, Alert, Pace, Severity, SweepQuestion
from rescind.reconciliation._reconciler import ALERT, AlertOrder
from rescind.saga._start_activity import start_errand

ASK = "rescind.Ask"


ASK_ID = "rescind-ask"
"""The workflow's id; one at a time tells."""


class TellOrder(BaseModel):
    """Asks for one alert on these channels, each tried for so long."""

    model_config = ConfigDict(frozen=True)

    alert: Alert
    channels: list[str]
    limit: timedelta


@workflow.defn(name=ASK)
class Ask:
    """Tells one alert by every channel; what a channel does not manage is logged, and told again when it is due."""

    @workflow.run
    async def run(self, order: TellOrder) -> list[str]:
        """Answer with the channels that could not tell it."""
        untold = await asyncio.gather(*(_tell(order, channel) for channel in order.channels))
        return [channel for channel in untold if channel is not None]


async def ask(order: TellOrder) -> bool:
    """Start to tell it, and do not wait for it; False while an earlier alert is still being told."""
    try:
        await workflow.start_child_workflow(
            ASK,
            order,
            id=ASK_ID,
            parent_close_policy=ParentClosePolicy.ABANDON,
            cancellation_type=ChildWorkflowCancellationType.ABANDON,
            id_reuse_policy=WorkflowIDReusePolicy.ALLOW_DUPLICATE,
            static_summary=short(in_markdown(order.alert.headline)),
        )
    except WorkflowAlreadyStartedError:
        return False
    return True


async def _tell(order: TellOrder, channel: str) -> str | None:
    try:
        alert, words = AlertOrder(channel=channel, alert=order.alert), f"{channel}: {order.alert.headline}"
        await start_errand(ALERT, alert, f"alert/{channel}", words, schedule_to_close_timeout=order.limit)
    except ActivityError as error:
        workflow.logger.error("alert %s was not told by %s: %s", order.alert.key, channel, deepest(error))
        return channel
    return None


_MOST = 100
"""Questions that are open at most; further ones follow when some of them are answered."""


class Asking(BaseModel):
    """What people are asked, as the schedule carries it from look to look.

    Attributes:
        open: The questions that no whole round of looks has answered, oldest first.
        seen: The keys of those that this round has found.
        alerts: Alerts since the last new question.
        next_alert: When the next is due; None is at the next look.
    """

    model_config = ConfigDict(frozen=True)

    open: list[SweepQuestion] = []
    seen: list[str] = []
    alerts: int = 0
    next_alert: datetime | None = None

    def after(self, found: Sequence[SweepQuestion], *, round_over: bool) -> Asking:
        """What is open after one more look; with a new question the schedule of the alerts begins anew."""
        known = {question.key for question in self.open}
        latest = {question.key: question for question in found}
        new = [question for key, question in latest.items() if key not in known]
        seen = {*self.seen, *latest}
        open_ = [latest.get(question.key, question) for question in self.open] + new
        if round_over:
            open_ = [question for question in open_ if question.key in seen]
        open_ = open_[:_MOST]
        is_new = any(question.key not in known for question in open_)
        return Asking(
            open=open_,
            seen=[] if round_over else [question.key for question in open_ if question.key in seen],
            alerts=0 if is_new else self.alerts,
            next_alert=None if is_new else self.next_alert,
        )

    def told(self, before: Asking, sweeper: str, pace: Pace) -> tuple[Asking, Alert | None]:
        """What is open once people are told what is due now, and what they are told.

        Args:
            before: What was open before this look.
            sweeper: Who asks.
            pace: The schedule of the alerts.
        """
        now = datetime.now(UTC)
        if not self.open:
            return Asking(), self._alert(sweeper, now, 0) if before.open else None
        if self.next_alert is not None and now < self.next_alert:
            return self, None
        number = self.alerts + 1
        told = self.model_copy(update={"alerts": number, "next_alert": now + pace.before_alert(number)})
        return told, self._alert(sweeper, now, number)

    def untold(self, before: Asking) -> Asking:
        """What is open where people could not be told of it: they are told at the next look."""
        return (self if self.open else before).model_copy(update={"next_alert": None})

    def _alert(self, sweeper: str, now: datetime, number: int) -> Alert:
        return Alert(
            key=provider_key(f"{sweeper}/alert/{now.isoformat()}"),
            number=number,
            severity=Severity.HIGH,
            reference=sweeper,
            total=len(self.open),
            questions=self.open[:MOST],
        )


_NOT_TOLD = (RPCStatusCode.NOT_FOUND, RPCStatusCode.PERMISSION_DENIED, RPCStatusCode.UNIMPLEMENTED)


async def remembered(client: Client) -> int | None:
    """The count after the last look that went well; None where the server has or tells none.

    Raises:
        temporalio.service.RPCError: The server does not answer.
    """
    try:
        recent = (await client.get_schedule_handle(SWEEP_ID).describe()).info.recent_actions
        if not recent or not isinstance(recent[-1].action, ScheduleActionExecutionStartWorkflow):
            return None
        return await _carried(client, recent[-1].action)
    except RPCError as error:
        if error.status in _NOT_TOLD:
            return None
        raise


async def _carried(client: Client, look: ScheduleActionExecutionStartWorkflow) -> int | None:
    """The count in the result of a look, or else in what it was handed by the last one that went well."""
    count: int | None = None
    handle = client.get_workflow_handle(look.workflow_id, run_id=look.first_execution_run_id)
    async for event in handle.fetch_history_events():
        match event.WhichOneof("attributes"):
            case "workflow_execution_started_event_attributes":
                told = event.workflow_execution_started_event_attributes.last_completion_result
            case "workflow_execution_completed_event_attributes":
                told = event.workflow_execution_completed_event_attributes.result
            case _:
                continue
        count = await _read(client, told) or count
    return count


async def _read(client: Client, told: Payloads) -> int | None:
    payloads: Sequence[Payload] = told.payloads
    if not payloads:
        return None
    swept: Swept = (await client.data_converter.decode(payloads[:1], [Swept]))[0]
    return swept.looks


_NAMED = 3


def many_gone(sagas: Sequence[str], asked: int) -> SweepQuestion:
    """Many sagas have a workflow that Temporal does not know."""
    return SweepQuestion(
        key="many-gone",
        what=(
            f"{len(sagas)} of {asked} unfinished sagas have a workflow that Temporal doesn't know, {_some(sagas)}: was "
            "this server wiped, or is it another one?"
        ),
        world="nothing of them was undone, and what they did stands",
        to_do="bring the right server back; if they are really lost, undo each with the command undo",
    )


def not_committed(saga: str, standing: int) -> SweepQuestion:
    """A workflow has completed, and its saga was neither sealed nor undone."""
    return SweepQuestion(
        key=f"not-committed/{saga}",
        what=(
            f"{saga} has completed without a commit: its workflow has swallowed what left the saga's block, or its "
            "seal was lost with a newer ledger"
        ),
        world=f"{standing} of its steps stand; nothing was undone",
        to_do="mend the workflow; then take the saga back with the command undo, or leave it",
    )


def not_looked_at(saga: str, why: str) -> SweepQuestion:
    """The sweeper can't find out about one saga, or do what is to be done."""
    return SweepQuestion(
        key=f"not-looked-at/{saga}",
        what=f"the sweeper can't look after {saga}: {why}",
        world="what it did stands; the other sagas are looked after",
        to_do="mend what the words say; or undo it with the command undo",
    )


def sealed_and_gone(saga: str) -> SweepQuestion:
    """A saga is sealed, and Temporal does not know its workflow any more."""
    return SweepQuestion(
        key=f"sealed-and-gone/{saga}",
        what=(
            f"{saga} is sealed and its workflow is gone, so that nobody can tell whether it completed; most likely it "
            "did"
        ),
        world="its steps stand; nothing was undone",
        to_do="leave it, or take it back with the command undo; keep workflows longer than the sweeper may pause",
    )


def stalled(saga: str, failures: int) -> SweepQuestion:
    """A running workflow does not go on."""
    return SweepQuestion(
        key=f"stalled/{saga}",
        what=(
            f"{saga} does not go on: its workflow's own code has failed {failures} times, a bug or a worker of another "
            "version"
        ),
        world="what it did stands, and nothing is undone by this; it hears no cancellation either",
        to_do="mend the code and deploy it, and it goes on; or terminate the workflow, and the saga is undone",
    )


def held_up(saga: str, why: str) -> SweepQuestion:
    """A running workflow waits for an activity that never succeeds."""
    return SweepQuestion(
        key=f"held-up/{saga}",
        what=f"{saga} does not go on: {why}",
        world="what it did stands, and nothing more is done",
        to_do=(
            "mend what the words say, which may be a tool that the workers' RescindPlugin was not given; or cancel the "
            "workflow, and the saga is undone"
        ),
    )


def ledger_behind(error: LedgerBehind) -> SweepQuestion:
    """The ledger is older than Temporal remembers it."""
    return SweepQuestion(
        key="ledger-behind",
        what=f"{str(error).partition(': ')[0]}: it was restored from an older backup, or it is another one",
        world="no effect is begun, undone or settled; sagas wait",
        to_do="stop the workers; restore a newer one, or bring this one in step with the command restored",
    )


def unattended(spaces: Iterable[str]) -> list[SweepQuestion]:
    """Namespaces of which the ledger has unfinished sagas, and at which no sweeper looks."""
    return [
        SweepQuestion(
            key=f"unattended/{space}",
            what=(
                f"the ledger has unfinished sagas of a namespace with the id {space}, at which no sweeper has looked "
                "for an hour: its server was replaced by another one, or none of its workers sweeps"
            ),
            world="nothing of them is undone, and what they did stands",
            to_do="start a worker in that namespace; if it is gone for ever, look at rescind.standing in the ledger",
        )
        for space in spaces
    ]


def _some(sagas: Sequence[str]) -> str:
    more = f" and {len(sagas) - _NAMED} more" if len(sagas) > _NAMED else ""
    return ", ".join(sagas[:_NAMED]) + more


class Sweeping(BaseModel):
    """How the sweeper works.

    Attributes:
        every: How often it looks; a look that takes longer lets the next one fall out.
        limit: Sagas that are read from the ledger at a time. A look goes on with the next ones until all are looked at;
            after four minutes the next look goes on behind them.
        grace: How long the ledger must not have heard of a saga before a workflow that Temporal does not know counts
            as gone; by the database's clock.
        many_gone: When more than this many, and more than half of those asked for, are gone at once, none of them is
            undone: a server that was wiped, or is the wrong one, looks like that.
        stalled_after: Failures of one workflow task from which on a running workflow is told of as stalled; five take
            some fifteen seconds.
    """

    model_config = ConfigDict(frozen=True, extra="forbid")

    every: timedelta = Field(default=timedelta(minutes=1), ge=timedelta(seconds=1))
    limit: int = Field(default=500, ge=1, le=5000)
    grace: timedelta = timedelta(minutes=10)
    many_gone: int = Field(default=10, ge=0)
    stalled_after: int = Field(default=5, ge=1)


class QuietLook(BaseModel):
    """The workflow of a look that has found nothing for people: the next look deletes it, so that it fills no list."""

    model_config = ConfigDict(frozen=True)

    workflow_id: str
    run_id: str


class PageOrder(BaseModel):
    """Asks for a look at the sagas behind `after`, where the last one ran out of time.

    Attributes:
        sweeping: How the sweeper works.
        after: The saga at which the last look stopped.
        looks: What Temporal remembers of the ledger's count.
        asking: What people were asked until now.
        quiet: The last look, where nobody needs to see it.
    """

    model_config = ConfigDict(frozen=True)

    sweeping: Sweeping
    after: str
    looks: int | None = None
    asking: Asking = Asking()
    quiet: QuietLook | None = None


class Swept(BaseModel):
    """What one look came to; lists name 50 at most, as workflow id and first run id.

    Attributes:
        looks: How many looks the ledger has counted; one that has counted fewer by the next look is an older backup.
        next_after: Where the next look begins; empty at the end of the list.
        looked_at: Sagas looked at.
        running: Those whose workflow is running; nothing was done about them.
        promoted: Sealed ones whose workflow has completed: committed now.
        closed: Those of which nothing stood: closed now.
        undoing: Those for which an undo was started.
        reconciling: Those for which a reconciliation was opened, since it was missing.
        stalled: Running ones whose own code does not go on: a bug, about which a person is told.
        questions: What a person has to decide, in words; nothing was done about it.
        asking: What people are asked, from look to look.
        ask: What they are to be told of it now; None where nothing is due.
        quiet: This look, where nobody needs to see it.
    """

    model_config = ConfigDict(frozen=True)

    looks: int = 0
    next_after: str = ""
    looked_at: int = 0
    running: int = 0
    promoted: int = 0
    closed: int = 0
    undoing: list[str] = []
    reconciling: list[str] = []
    stalled: list[str] = []
    questions: list[str] = []
    asking: Asking = Asking()
    ask: TellOrder | None = None
    quiet: QuietLook | None = None

    @property
    def is_quiet(self) -> bool:
        """Whether it has found nothing that people look for: it undid nothing, and asks nothing."""
        return not (self.undoing or self.reconciling or self.stalled or self.questions or self.ask)


LOOK_AT_PAGE = Errand(
    "rescind.sweep",
    PageOrder,
    Swept,
    within=timedelta(minutes=5),
    tries=RetryPolicy(maximum_attempts=3),
    beats=True,
    is_waited_for=False,
)
"""After three tries this look is over; the next one of the schedule begins where the last good one had stopped."""


SWEEP = "rescind.Sweep"


@workflow.defn(name=SWEEP)
class Sweep:
    """Looks at the unfinished sagas, and hands the place where its time was over to the schedule's next run.

    What it can't decide it asks people, by the worker's alert channels: once, and again at the pace of the reminders.
    """

    @workflow.run
    async def run(self, sweeping: Sweeping) -> Swept:
        """Look once."""
        last = workflow.get_last_completion_result(Swept) or Swept()
        order = PageOrder(
            sweeping=sweeping,
            after=last.next_after,
            looks=last.looks or None,
            asking=last.asking,
            quiet=last.quiet,
        )
        words = "ask Temporal for the workflow of each unfinished saga"
        swept = await start_errand(LOOK_AT_PAGE, order, "sweep", words)
        if swept.ask is None or not swept.ask.channels or await ask(swept.ask):
            return swept
        return swept.model_copy(update={"asking": swept.asking.untold(last.asking)})


SWEEP_ID = "rescind-sweep"
"""The id of the schedule, and the beginning of its workflows' ids; one in each namespace."""


async def keep_sweeping(client: Client, sweeping: Sweeping) -> None:
    """Make the namespace's schedule, or bring it to these settings; several may do so at once.

    A schedule that somebody has paused stays paused.

    Raises:
        temporalio.service.RPCError: The server does not answer, or does not allow it.
    """
    wanted = _schedule(sweeping)
    handle = client.get_schedule_handle(SWEEP_ID)
    try:
        found = (await handle.describe()).schedule
    except RPCError as error:
        if error.status is not RPCStatusCode.NOT_FOUND:
            raise
        try:
            await client.create_schedule(SWEEP_ID, wanted)
        except ScheduleAlreadyRunningError:
            return  # another worker was faster
    else:
        if found.state.note != wanted.state.note:
            await handle.update(lambda seen: _changed(seen, wanted))


def _changed(seen: ScheduleUpdateInput, wanted: Schedule) -> ScheduleUpdate:
    wanted.state.paused = seen.description.schedule.state.paused
    return ScheduleUpdate(wanted)


def _schedule(sweeping: Sweeping) -> Schedule:
    return Schedule(
        action=ScheduleActionStartWorkflow(
            SWEEP,
            sweeping,
            id=SWEEP_ID,
            task_queue=OPERATIONS_QUEUE,
            static_summary="find sagas whose workflow has ended without them, and take them back",
        ),
        spec=ScheduleSpec(intervals=[ScheduleIntervalSpec(every=sweeping.every)]),
        policy=SchedulePolicy(
            overlap=ScheduleOverlapPolicy.SKIP, catchup_window=max(sweeping.every, timedelta(seconds=10))
        ),
        state=ScheduleState(note=f"kept by Rescind's workers with {sweeping.model_dump_json()}"),
    )
