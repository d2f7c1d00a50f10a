"""Brings all cells to their states, deploys their edits together, and reverts those that need it."""

import asyncio
import json
from collections import Counter
from collections.abc import AsyncGenerator, Awaitable, Callable, Iterable, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from datetime import timedelta
from enum import StrEnum
from pathlib import Path

import pytest
from temporalio.client import Client

from rescind._core.ledger._connection import VERSION
from rescind.ledger import install
from tests.compat.released.workers import LEDGER_VERSIONS
from tests.rescind.namespaces import new_namespace
from tests.support.databases import create_database
from tests.system.applications.deploys.cells import Cell
from tests.system.applications.deploys.deployment import WAIT_SECONDS, Deployment, FaultyProvider, Version
from tests.system.applications.deploys.order import CommandFailed, Order, poll
from tests.system.applications.deploys.states import STATES, Actions
from tests.system.applications.trial import wait_for_alerts
from tests.system.harness import wait_for_outcome

_CONCURRENT_CELLS = 12
_MIXED_SECONDS = 30
"""When a rolling deploy ends. Until then, two versions that make different requests may keep asking for approval."""
_REPLACED_QUEUES = ("main", "shared", "remote")


class Verdict(StrEnum):
    """How a cell has ended. The guide's table names the acceptable ones."""

    RIGHT = "Right"
    REPLAY = "The replay warns, and a revert repairs it"
    ALERT = "An alert is sent, and its remedy works"
    FAILURE = "The order fails and is rolled back, without a warning"
    FALSE_WARNING = "The replay warns without a cause"
    STALL = "The workflow stalls without a warning"
    BLOCKED = "A command or the remedy fails"
    WRONG = "Wrong books without an alert"


class Run:
    """One cell on its way through the trial. Only the books, the alerts and the commands' results are judged."""

    def __init__(self, deployment: Deployment, cell: Cell) -> None:
        self.cell, self.order, self.state = cell, Order(deployment, cell), STATES[cell.state]
        self.verdict, self.is_warned, self._earlier_alerts = Verdict.RIGHT, False, 0

    def __repr__(self) -> str:
        return f"{self.cell.name}: {self.verdict}"

    def describe(self) -> str:
        alerts = [each["text"] for each in self.order.alerts[self._earlier_alerts :]]
        return "\n".join([f"=== {self!r}", json.dumps(self.order.books), *self.order.log, *alerts])

    @property
    def has_right_books(self) -> bool:
        """Whether each payment was made once and as approved, and either must remain or has one refund."""
        payments, refunds, reviewed = self.order.payments, self.order.count_refunds(), self.order.reviewed
        totals = Counter(int(payment["total"]) for payment in payments)
        kept = {*self.state.kept, 1} if self.state.kept else set()  # some versions add a fee of 1
        payouts = [each for each in payments if each["total"] == "70" and self.state.story == "pay_seller"]
        return (
            all(totals[total] == 1 for total in (*totals, *self.state.kept))
            and all(refunds[each["id"]] == (int(each["total"]) not in kept) for each in payments)
            and all(payout["text"] in json.dumps(reviewed.shown) for payout in payouts)
        )

    @property
    def waits_for_other_version(self) -> bool:
        return any("finish or revert the deploy" in each["text"] for each in self.order.alerts)

    async def _perform(self, actions: Actions, *, may_stall: bool = True) -> Verdict | None:
        """Perform the actions, and return a verdict if they cannot be completed."""

        async def act() -> None:
            for action in actions:
                self.order.log.append(f"-- {action.__name__}")
                await action(self.order)

        acting = asyncio.create_task(act())
        try:
            async with asyncio.timeout(WAIT_SECONDS):
                while not (await asyncio.wait([acting], timeout=1))[0]:
                    if may_stall and await self.order.is_stalled():
                        return Verdict.REPLAY if self.is_warned else Verdict.STALL
                    if may_stall and self.waits_for_other_version:
                        return Verdict.ALERT
                await acting
        except (CommandFailed, TimeoutError) as error:
            self.order.log.append(repr(error))
            return Verdict.BLOCKED
        finally:
            acting.cancel()
        return None

    async def begin(self) -> None:
        deployment, (workflows, steps) = self.order.deployment, self.cell.queues
        if self.state.fault:
            deployment.provider.faults[self.order.id] = self.state.fault
        await deployment.client.start_workflow(
            self.cell.package,
            args=[self.state.story, steps],
            id=self.order.id,
            task_queue=workflows,
            task_timeout=timedelta(seconds=15),
        )
        assert not await self._perform([*self.state.before, Order.wait_until_idle]), self.describe()

    async def meet_deploy(self) -> None:
        """Finish the order on the new version. That is deployed in spite of a warning, to see whether it was true."""
        self._earlier_alerts = len(self.order.alerts)
        actions = [*self.state.after, Order.wait_for_end, Order.wait_for_undo]
        if self.cell.rollout == "revert":
            actions = self.state.before_revert
        elif self.is_warned:
            actions = [Order.touch, *actions]
        self.verdict = await self._perform(actions) or (
            Verdict.FALSE_WARNING if self.is_warned else Verdict.RIGHT
        )

    async def judge(self) -> None:
        """Judge an order that has ended, once all alerts have been sent."""
        if self.verdict not in (Verdict.RIGHT, Verdict.FALSE_WARNING) or self.cell.rollout == "revert":
            return
        alerts, unresolved = self.order.alerts, await self.order.list_unresolved()
        is_alerted = any(each["number"] for each in alerts[self._earlier_alerts :])
        if self.has_right_books and self.state.story == "transfer":
            is_alerted = False  # these stories fail again or stop on purpose, so only the all-clear counts
        if is_alerted or (unresolved and alerts and alerts[-1]["number"]):
            self.verdict = Verdict.ALERT
        elif not self.has_right_books:
            self.verdict = Verdict.FAILURE if await self._has_failed_cleanly() else Verdict.WRONG
        elif unresolved:
            self.verdict = Verdict.BLOCKED
        if self.verdict is Verdict.ALERT and not self.needs_revert:
            self.order.log.append(f"the books at the alert: {json.dumps(self.order.books)}")
            await self._apply_remedy([lambda order: order.settle_by_hand(self.state.kept)])

    async def _has_failed_cleanly(self) -> bool:
        """Return whether the caller was told of a failure, and the books agree, in a story that should commit."""
        outcome, _ = await wait_for_outcome(self.order.handle)
        is_refunded = self.order.count_refunds() == Counter(payment["id"] for payment in self.order.payments)
        return outcome != "COMPLETED" and is_refunded and 100 in self.state.kept

    @property
    def needs_revert(self) -> bool:
        if self.verdict is Verdict.ALERT:
            return self.cell.edit.safe is not None
        return self.verdict is Verdict.REPLAY or self.cell.rollout == "revert"

    async def meet_revert(self) -> None:
        await self._apply_remedy(
            [Order.retry] if self.verdict is Verdict.ALERT else [Order.wait_until_idle, *self.state.after]
        )

    async def _apply_remedy(self, actions: Actions) -> None:
        failure = await self._perform([*actions, Order.wait_for_end, Order.wait_for_undo], may_stall=False)
        if failure or not self.has_right_books or await self.order.list_unresolved():
            self.verdict = Verdict.BLOCKED


async def _for_each(runs: Iterable[Run], action: Callable[[Run], Awaitable[None]]) -> None:
    slots = asyncio.Semaphore(_CONCURRENT_CELLS)

    async def apply(run: Run) -> None:
        async with slots:
            await action(run)

    errors = await asyncio.gather(*map(apply, runs), return_exceptions=True)
    if any(errors):
        raise ExceptionGroup("the trial broke", [*filter(None, errors)])


async def _wait_for_alerts(deployment: Deployment) -> None:
    """Wait for a sweep, and until no workflow that sends alerts has work pending."""
    client = deployment.client

    async def has_sent_all() -> bool:
        query = "WorkflowType STARTS_WITH 'rescind.' AND ExecutionStatus = 'Running'"
        async for each in client.list_workflows(query):
            run = (await client.get_workflow_handle(each.id).describe()).raw_description
            if run.pending_activities or run.HasField("pending_workflow_task"):
                return False
        return True

    await wait_for_alerts(client, lambda _: True)
    await asyncio.wait_for(poll(has_sent_all, 1), WAIT_SECONDS)


@asynccontextmanager
async def _open_ledger(deployment: Deployment, release: Path) -> AsyncGenerator[None]:
    """Connect the operator's client to the ledger that a release's archive, or the checkout, has installed."""
    version = LEDGER_VERSIONS.get(release.stem.removeprefix("rescind-"), VERSION)
    async with AsyncExitStack() as stack:
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr("rescind._core.ledger._connection.VERSION", version)
            await stack.enter_async_context(deployment.ledger)
        yield


async def _deploy(deployment: Deployment, runs: list[Run], folder: Path, first: Path, second: Path) -> None:
    cells = [run.cell for run in runs]
    old = Version(folder / "old", first, cells)
    new = Version(folder / "new", second, cells, edited=cells)
    side_by_side = [cell for cell in cells if cell.rollout not in ("replace", "revert")]
    remaining = Version(folder / "remaining", first, side_by_side)

    await deployment.install_commands(old)
    async with deployment.run_worker(old, "old", *_REPLACED_QUEUES), _open_ledger(deployment, first):
        # Sweeps are cheapest while few sagas are open, and retries cost time for as long as they last.
        position = {"unfinished": -1, "interrupted": -1, "retrying": 1}
        await _for_each(sorted(runs, key=lambda run: position.get(run.cell.state, 0)), Run.begin)
        await _wait_for_alerts(deployment)

    if second != first:  # an upgrade begins with the ledger
        await asyncio.to_thread(install, deployment.dsn)
    await deployment.enter_async_context(_open_ledger(deployment, second))
    warned = await deployment.replay(new)
    for run in runs:
        run.is_warned = run.order.id in warned
    if second != first:
        await deployment.install_commands(new)
    async with deployment.run_worker(new, *_REPLACED_QUEUES):
        async with deployment.run_worker(remaining, "old", "shared"):
            mixed = [run for run in runs if run.cell.rollout == "mixed"]
            mixing = asyncio.create_task(_for_each(mixed, Run.meet_deploy))
            await _for_each([run for run in runs if "old" in run.cell.queues], Run.meet_deploy)
            await asyncio.wait([mixing], timeout=_MIXED_SECONDS)
        await mixing
        # Temporal retries a failing workflow task ever more slowly, so those cells come last.
        others = [run for run in runs if run.cell not in side_by_side]
        others.sort(key=lambda run: (run.is_warned, run.cell.state != "retrying"))
        await _for_each(others, Run.meet_deploy)
        await _wait_for_alerts(deployment)
        await _for_each(runs, Run.judge)

    broken = [run for run in runs if run.needs_revert]
    # If the old version cannot read a call of the new one, the remedy is to finish the deploy instead.
    finished = [run.cell for run in broken if run.waits_for_other_version and run.cell in side_by_side]
    reverted = Version(folder / "reverted", second, [run.cell for run in broken], edited=finished)
    async with deployment.run_worker(reverted, "old", *_REPLACED_QUEUES):
        await _for_each(broken, Run.meet_revert)


async def run_trial(
    servers: dict[str, str], folder: Path, cells: Sequence[Cell], first: Path, second: Path
) -> list[Run]:
    """Begin the cells with the Rescind in `first`, and deploy their edits together with the one in `second`."""
    address = servers["TEMPORAL_ADDRESS"]
    client = await Client.connect(address, namespace=await new_namespace(address, "deploys"))
    async with (
        FaultyProvider() as provider,
        Deployment(client, create_database(servers)[0], provider) as deployment,
    ):
        runs = [Run(deployment, cell) for cell in cells]
        try:
            await _deploy(deployment, runs, folder, first, second)
        finally:
            (folder / "runs.txt").write_text("\n\n".join(run.describe() for run in runs))
    return runs
