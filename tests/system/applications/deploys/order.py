"""One cell's order, and what its provider and its operator can do."""

import asyncio
import json
from collections import Counter
from collections.abc import Awaitable, Callable
from datetime import timedelta

from temporalio.api.enums.v1 import EventType, WorkflowTaskFailedCause
from temporalio.client import ScheduleOverlapPolicy

from rescind._core.contract._sentences import APPROVAL_TIMER_PREFIX
from rescind._core.ledger._operator_calls import OpenEffect
from rescind._core.ledger._report import strip_namespace
from rescind._core.ledger._results import OpenGate
from rescind._core.protocol._system_workflows import RETRY_NOW_SIGNAL, reconciliation_id
from rescind._operator._errors import ExitCode
from rescind.recovery import SWEEP_ID
from tests.support.forked import CommandResult
from tests.system.applications.deploys.cells import Cell
from tests.system.applications.deploys.deployment import Deployment
from tests.system.applications.program import Entry
from tests.system.harness import ignore_closed_workflow, wait_for_outcome

_FAULTS_OF_THE_CODE = (
    WorkflowTaskFailedCause.WORKFLOW_TASK_FAILED_CAUSE_NON_DETERMINISTIC_ERROR,
    WorkflowTaskFailedCause.WORKFLOW_TASK_FAILED_CAUSE_WORKFLOW_WORKER_UNHANDLED_FAILURE,
)
_TASK_ENDS = (EventType.EVENT_TYPE_WORKFLOW_TASK_COMPLETED, EventType.EVENT_TYPE_WORKFLOW_TASK_FAILED)


class CommandFailed(Exception):
    """The command that the runbook gives for this state did not work."""


async def poll(condition: Callable[[], Awaitable[object]], seconds: float = 0.3) -> None:
    while not await condition():  # noqa: ASYNC110 - the answer is on a server
        await asyncio.sleep(seconds)


class Order:
    """No method has a time limit of its own."""

    def __init__(self, deployment: Deployment, cell: Cell) -> None:
        self.cell, self.id, self.log = cell, f"{cell.package}-{cell.state}", list[str]()
        self.handle, self.books = (
            deployment.client.get_workflow_handle(self.id),
            deployment.provider.books[self.id],
        )
        self.deployment, self._ledger = deployment, deployment.ledger
        self.reviewed: OpenGate | None = None
        """The request that the approver has last read."""

    @property
    def alerts(self) -> list[Entry]:
        """The alerts and all-clears about this order, without the sweeper's."""
        return [
            each for each in self.deployment.provider.alerts if str(each["saga"]).startswith(f"{self.id}/")
        ]

    @property
    def payments(self) -> list[Entry]:
        return self.books.get("payments", [])

    def count_refunds(self) -> Counter[str]:
        return Counter(refund["reverses"] for refund in self.books.get("refunds", []))

    async def list_unresolved(self) -> dict[tuple[str, str], OpenEffect]:
        """Return the steps that need an operator, by their saga's ID and their name."""
        return {
            (strip_namespace(saga.id), effect.key.rpartition("/")[2]): effect
            for saga in await self._ledger.sagas_of(self.id)
            for effect in (await self._ledger.open_effects(saga.id, with_disputed=True)).effects
        }

    async def fetch_request(self) -> OpenGate | None:
        sagas = await self._ledger.sagas_of(self.id)
        return next(iter(sagas and await self._ledger.gates(sagas[0].id)), None)

    async def is_running(self) -> bool:
        return (await self.handle.describe()).close_time is None

    async def is_stalled(self) -> bool:
        """Return whether the workflow's code has failed its last task."""
        if (await self.handle.describe()).raw_description.pending_workflow_task.attempt < 2:
            return False
        ends = [each async for each in self.handle.fetch_history_events() if each.event_type in _TASK_ENDS]
        failed = ends and ends[-1].workflow_task_failed_event_attributes
        if not failed or failed.cause not in _FAULTS_OF_THE_CODE:
            return False
        if failed.failure.message not in self.log:
            self.log.append(failed.failure.message)
        return True

    async def wait_for_sleep(self) -> None:
        async for event in self.handle.fetch_history_events(wait_new_event=True):
            if event.timer_started_event_attributes.start_to_fire_timeout.ToTimedelta() == timedelta(days=30):
                return
        raise CommandFailed(await wait_for_outcome(self.handle))

    async def wait_until_idle(self) -> None:
        async def is_idle() -> bool:
            return not (await self.handle.describe()).raw_description.HasField("pending_workflow_task")

        await poll(is_idle)

    async def wait_for_end(self) -> None:
        await wait_for_outcome(self.handle, within=None)

    async def wait_for_alert(self) -> None:
        await poll(lambda: asyncio.sleep(0, self.alerts))

    async def wait_for_request(self) -> None:
        await poll(self.fetch_request)
        self.reviewed = await self.fetch_request()

    async def wait_for_timer(self) -> None:
        """The ledger shows a request before its activity returns. Its timer proves that the workflow has it too."""
        async for event in self.handle.fetch_history_events(wait_new_event=True):
            if APPROVAL_TIMER_PREFIX.encode() in event.user_metadata.summary.data:
                return
        raise CommandFailed(await wait_for_outcome(self.handle))

    async def wait_for_retry(self) -> None:
        async def has_failed() -> bool:
            pending = (await self.handle.describe()).raw_description.pending_activities
            return any(each.attempt > 1 for each in pending)

        await poll(has_failed)

    async def wait_for_doubt(self) -> None:
        await poll(self.list_unresolved)

    async def wait_for_undo(self) -> None:
        async def has_ended() -> bool:
            sagas = [await self._ledger.show(saga.id) for saga in await self._ledger.sagas_of(self.id)]
            states = [effect.state for saga in sagas for effect in saga.effects]
            return "undoing" not in states and all(saga.status != "being_undone" for saga in sagas)

        await poll(has_ended)

    async def repair_provider(self) -> None:
        self.deployment.provider.faults.pop(self.id, None)

    async def pay_outside_saga(self) -> None:
        self.books["payments"].append({"id": "earlier", "key": None, "status": "active", "total": "6"})

    async def wake(self, *, is_due: bool = True) -> None:
        with ignore_closed_workflow():
            await self.handle.signal("wake", is_due)

    async def touch(self) -> None:
        """Make a worker replay the workflow, which then goes on waiting."""
        await self.wake(is_due=False)
        await self.wait_until_idle()

    async def terminate(self) -> None:
        await self.handle.terminate()
        await self.deployment.client.get_schedule_handle(SWEEP_ID).trigger(
            overlap=ScheduleOverlapPolicy.BUFFER_ONE
        )

    async def run(
        self, *words: str, codes: tuple[int, ...] | None = (0,), answers: str = ""
    ) -> CommandResult:
        """Run a command as a script does, or with `answers` on a terminal."""
        result = await self.deployment.run_command(words, answers)
        self.log.append(f"$ rescind {' '.join(words)}\n{result.out}{result.err}[exit {result.code}]")
        if codes and result.code not in codes:
            raise CommandFailed(words[0])
        return result

    async def try_to_approve(self) -> bool:
        """Approve like a script that repeats a failed command without reading its output."""
        return any([not (await self.run("approve", self.id, codes=None)).code for _ in range(2)])

    async def approve(self) -> None:
        """Approve the pending request. If it has changed, read the new one and approve that by its digest."""
        if await self.try_to_approve() and not await self._waits_again("70"):
            return
        for _ in range(self._count_attempts()):
            await self.wait_for_request()
            result = await self.run("approve", self.id, "--digest", self.reviewed.digest, codes=None)
            if not result.code and not await self._waits_again("70"):
                return
        raise CommandFailed("approve")

    def _count_attempts(self) -> int:
        """While two versions share a task queue, each decision may reach the one that makes the other request."""
        return 50 if self.cell.rollout == "mixed" else 2

    async def _waits_again(self, total: str) -> bool:
        """Return whether the other version got the task between a decision and its call, and so asks again."""
        while self.cell.rollout == "mixed" and all(each["total"] != total for each in self.payments):
            if await self.fetch_request():
                return True
            await asyncio.sleep(0.3)
        return False

    async def reject(self) -> None:
        await self.run("reject", self.id, "--note", "not now")
        await self.wait_for_end()

    async def try_to_resume(self) -> bool:
        """Resume with `--yes`. If that refuses because of a changed request or a warning, confirm it at the prompt."""
        result = await self.run("resume", self.id, "--yes", codes=None)
        if result.code == ExitCode.BAD_INPUT and "Resume on a terminal" in result.err:
            # The command asks a second time if the request changes again.
            result = await self.run("resume", self.id, codes=None, answers="y\ny\n")
        return not result.code

    async def resume(self) -> None:
        """Resume the saga. The first attempt may only show that the request has changed."""
        for _ in range(self._count_attempts()):
            if await self.try_to_resume() and not await self._waits_again("5"):
                return
        raise CommandFailed("resume")

    async def resume_and_wake(self) -> None:
        async def wake_new_run() -> None:
            await poll(self.is_running)
            await self.wake()

        waking = asyncio.create_task(wake_new_run())
        try:
            await self.resume()
            await self.wake()
        finally:
            waking.cancel()

    async def give_up_again(self) -> None:
        """Reject the step if a `resume` has called it in vain."""

        async def has_failed() -> bool:
            return bool(await self.fetch_request()) or not await self.is_running()

        await poll(has_failed)
        if await self.is_running():
            await self.reject()

    async def undo(self) -> None:
        await self.run("undo", self.id, "--yes", "--note", "withdrawn", codes=(0, 3))

    async def retry(self) -> None:
        for step in await self.list_unresolved():
            await self.run("retry", *step, "--yes", codes=None)

    async def retry_automatically(self) -> None:
        """Bring the reconciliation's next retry forward, and wait for its outcome."""
        [(saga, _)] = await self.list_unresolved()
        reconciliation = self.deployment.client.get_workflow_handle(reconciliation_id(saga))
        before = [each.undo_try for each in (await self.list_unresolved()).values()]

        async def has_retried() -> bool:
            return [each.undo_try for each in (await self.list_unresolved()).values()] != before

        await reconciliation.signal(RETRY_NOW_SIGNAL)
        await poll(has_retried)

    async def confirm(self) -> None:
        """Confirm a step that is still in doubt, with the payment that the provider shows."""
        for step, effect in (await self.list_unresolved()).items():
            if effect.state == "in_doubt":
                payment = {"id": self.payments[-1]["id"]}
                result = payment if "tool" in self.cell.variants else {"value": payment}
                await self.run("confirm", *step, "--result", json.dumps(result), codes=(0, 3))

    async def settle_by_hand(self, kept: tuple[int, ...]) -> None:
        """Leave one refund for each payment that is not `kept`, and close the unresolved steps."""
        void = [payment for payment in self.payments if int(payment["total"]) not in kept]
        for payment in void:
            payment["status"] = "reversed"
        self.books["refunds"] = [{"id": "manual", "key": None, "reverses": payment["id"]} for payment in void]
        for step in await self.list_unresolved():
            await self.run("waive" if kept else "resolve", *step, "--note", "checked at the provider")
