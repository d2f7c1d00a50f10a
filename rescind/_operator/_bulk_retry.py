"""Retries all unresolved steps of a tool, for `retry --tool` and the console. Each is an ordinary `retry` decision."""

import asyncio
from collections import Counter
from collections.abc import AsyncGenerator, Sequence
from dataclasses import dataclass
from itertools import groupby
from typing import Literal

from pydantic import JsonValue

from rescind._core.ledger._report import strip_namespace
from rescind._core.ledger._search import SagaSearch
from rescind._core.protocol._states import OUTSTANDING_STATES
from rescind._operator._connection import Server
from rescind._operator._errors import ExitCode, Stopped
from rescind._operator._mcp_changes import is_mcp_change, run_upstream_worker
from rescind._operator._submit import send_resolution
from rescind._operator._unresolved import is_unrepeated
from rescind.ledger import Ledger, LedgerError, OpenEffect, SagaView
from rescind.reconciliation import Action

DEFAULT_CONCURRENCY = 8

_MAX_STEPS_PER_SAGA = 10_000
_MAX_UNREACHABLE_IN_A_ROW = 8


@dataclass(frozen=True, slots=True)
class RetryTarget:
    """An unresolved step, with the ledger ID and the reference of its saga."""

    saga: str
    reference: str | None
    effect: OpenEffect

    @property
    def step(self) -> str:
        """The step ID."""
        return self.effect.key.removeprefix(f"{strip_namespace(self.saga)}/")


@dataclass(frozen=True, slots=True)
class RetryResult:
    """What became of a step. `not_sent` means that the retries were abandoned before its turn."""

    target: RetryTarget
    outcome: Literal["cleared", "unresolved", "not_sent"]
    message: str
    is_unreachable: bool = False


async def list_retry_targets(ledger: Ledger, namespace_id: str, tool: str) -> list[RetryTarget]:
    """Return a tool's unresolved steps in a namespace in the order of undo: the newest saga and step first."""
    search, targets = SagaSearch(ledger), list[RetryTarget]()
    for saga in await search.describe(await search.list_unresolved_ids(f"{namespace_id}/", tool)):
        unresolved = await ledger.open_effects(saga.id, _MAX_STEPS_PER_SAGA)
        # A step that has failed past the pivot has no undo or lookup to repeat.
        effects = [effect for effect in unresolved.effects if not effect.has_failed] if unresolved else []
        targets += [RetryTarget(saga.id, saga.reference, effect) for effect in effects if effect.tool == tool]
    return targets


def count_errors(targets: Sequence[RetryTarget]) -> list[tuple[str, int]]:
    """Return each distinct last error with its number of steps, the most frequent first."""
    return Counter(str(target.effect.remains.error) for target in targets).most_common()


class BulkRetry:
    """Sends retries for several sagas at a time. The steps of one saga are retried in order."""

    def __init__(self, server: Server, ledger: Ledger, *, who: str, note: str | None) -> None:
        self._server, self._ledger = server, ledger
        self._author: dict[str, JsonValue] = {"who": who, "note": note}
        self._views: dict[str, SagaView] = {}
        self._unreachable_in_a_row = 0
        self._abandoned_for: str | None = None

    async def run(
        self, targets: Sequence[RetryTarget], concurrency: int = DEFAULT_CONCURRENCY
    ) -> AsyncGenerator[RetryResult]:
        """Yield one result per step as it arrives. Closing the generator stops the sending, but no sent retry."""
        sagas = iter([list(steps) for _, steps in groupby(targets, key=lambda target: target.saga)])
        results = asyncio.Queue[RetryResult | Exception]()

        async def work() -> None:
            try:
                for steps in sagas:
                    for target in steps:
                        results.put_nowait(await self._retry(target))
                    self._views.pop(steps[0].saga, None)
            except Exception as error:  # noqa: BLE001  (raised again below)
                results.put_nowait(error)

        if any(is_mcp_change(target.saga) for target in targets):  # each retry locks its upstream
            concurrency = 1
        workers = [asyncio.create_task(work()) for _ in range(concurrency)]
        try:
            for _ in targets:
                result = await results.get()
                if isinstance(result, Exception):
                    raise result
                yield result
        finally:
            self._abandoned_for = "interrupted"  # the Temporal client turns a cancellation into an error
            for worker in workers:
                worker.cancel()
            await asyncio.gather(*workers, return_exceptions=True)

    async def _retry(self, target: RetryTarget) -> RetryResult:
        if target.effect.is_reopened:  # for example, it was refunded by hand and is being checked again
            return RetryResult(target, "unresolved", "it was reopened, so it needs a decision of its own")
        if self._abandoned_for:
            return RetryResult(
                target, "not_sent", f"Not sent, because earlier retries failed: {self._abandoned_for}"
            )
        try:
            result = await self._send(target)
        except (Stopped, LedgerError) as error:
            self._unreachable_in_a_row += 1
            if self._unreachable_in_a_row >= _MAX_UNREACHABLE_IN_A_ROW:
                self._abandoned_for = str(error)
            return RetryResult(target, "unresolved", str(error), is_unreachable=True)
        self._unreachable_in_a_row = 0
        return result

    async def _send(self, target: RetryTarget) -> RetryResult:
        """Send a retry. The ledger says whether the step is cleared, because an automatic retry may come first."""
        view = self._views.get(target.saga) or await self._ledger.show(target.saga)
        state = (await self._ledger.effect_states([target.effect.key])).get(target.effect.key)
        if view is None or state is None:
            return RetryResult(target, "unresolved", "The ledger no longer has this saga.")
        self._views[target.saga] = view
        if state not in OUTSTANDING_STATES:
            return RetryResult(target, "cleared", f"already {state.value}")
        if not state.is_unresolved:
            return RetryResult(target, "unresolved", "Not sent, because another retry is in progress.")
        if hold := next((row.hold for row in view.effects if row.key == target.effect.key), None):
            return RetryResult(target, "unresolved", f"Not sent, because it is {hold.text}.")
        try:
            async with run_upstream_worker(view.id, lock=True):
                decision = {"step": target.step, **self._author}
                message = (await send_resolution(self._server, view, Action.RETRY, decision)).words
        except Stopped as stopped:
            if stopped.code is ExitCode.UNREACHABLE:
                raise
            message = str(stopped)
        state = (await self._ledger.effect_states([target.effect.key])).get(target.effect.key, state)
        is_listed = state in OUTSTANDING_STATES or is_unrepeated(
            await self._ledger.show(view.id), target.step
        )
        return RetryResult(target, "unresolved" if is_listed else "cleared", message)
