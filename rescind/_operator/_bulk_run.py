"""Sends one decision for each of many steps, a few sagas at a time."""

import asyncio
from abc import ABC, abstractmethod
from collections.abc import AsyncGenerator, Sequence
from dataclasses import dataclass
from itertools import groupby
from typing import Literal, Protocol

from rescind._operator._errors import Stopped
from rescind._operator._mcp_changes import is_mcp_change
from rescind.ledger import LedgerError

DEFAULT_CONCURRENCY = 8
_MAX_UNREACHABLE_IN_A_ROW = 8


class BulkTarget(Protocol):
    """A step and its last error, with the ledger ID and the reference of its saga."""

    @property
    def saga(self) -> str: ...
    @property
    def reference(self) -> str | None: ...
    @property
    def step(self) -> str: ...
    @property
    def error(self) -> str | None: ...


@dataclass(frozen=True, slots=True)
class BulkResult[TargetT: BulkTarget]:
    """What became of a step. `not_sent` means that the run was abandoned before its turn."""

    target: TargetT
    outcome: Literal["cleared", "unresolved", "not_sent"]
    message: str
    is_unreachable: bool = False


class BulkRun[TargetT: BulkTarget](ABC):
    """Sends the decisions about one saga in order, and gives up if the servers or workers keep failing."""

    def __init__(self) -> None:
        self._unreachable_in_a_row = 0
        self._abandoned_for: str | None = None

    @abstractmethod
    async def _send(self, target: TargetT) -> BulkResult[TargetT]:
        """Send one decision. Raise `Stopped` or `LedgerError` if it gets no answer."""

    async def run(
        self, targets: Sequence[TargetT], concurrency: int = DEFAULT_CONCURRENCY
    ) -> AsyncGenerator[BulkResult[TargetT]]:
        """Yield each result as it arrives. Closing the generator stops the sending, but nothing that was sent."""
        sagas = iter([list(steps) for _, steps in groupby(targets, key=lambda target: target.saga)])
        results = asyncio.Queue[BulkResult[TargetT] | Exception]()

        async def work() -> None:
            try:
                for steps in sagas:
                    for target in steps:
                        results.put_nowait(await self._try_to_send(target))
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

    async def _try_to_send(self, target: TargetT) -> BulkResult[TargetT]:
        if self._abandoned_for:
            return BulkResult(
                target, "not_sent", f"Not sent, because earlier requests failed: {self._abandoned_for}"
            )
        try:
            result = await self._send(target)
        except (Stopped, LedgerError) as error:
            self._unreachable_in_a_row += 1
            if self._unreachable_in_a_row >= _MAX_UNREACHABLE_IN_A_ROW:
                self._abandoned_for = str(error)
            return BulkResult(target, "unresolved", str(error), is_unreachable=True)
        self._unreachable_in_a_row = 0
        return result
