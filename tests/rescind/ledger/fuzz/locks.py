"""Random sagas that compete for a few nested resources, judged by the writes that are outstanding on them."""

import asyncio
import random
from contextlib import suppress
from dataclasses import dataclass

from rescind._core.ledger._requests import UndoBeginRequest
from rescind._core.ledger._results import BlockReason, Go
from rescind._core.ledger._step_row import UndoGo
from rescind._core.protocol._states import OperatorAction, UndoOutcome
from rescind.ledger import Ledger
from tests.rescind.ledger.contenders import Contender
from tests.rescind.ledger.fuzz.check import Findings, many

RESOURCES = ("a", "a/1", "a/2", "b/1", "b/2", "c", "d", "e")


class AlreadyFailed(Exception):
    """Stops the other sagas after a finding, because they might wait forever."""


@dataclass(eq=False)
class Write:
    """An external write. It is `provisional` while its saga may compensate it automatically."""

    saga: str
    resource: str
    provisional: bool = True

    def overlaps(self, other: Write) -> bool:
        shorter, longer = sorted((f"{self.resource}/", f"{other.resource}/"), key=len)
        return self.saga != other.saga and longer.startswith(shorter)


async def fuzz_locks(ledger: Ledger, *, seed: int, sagas: int, locks: bool = True) -> Findings:
    """Check that no undo removes a later write and, with locks, that no saga writes over a provisional one."""
    writes: list[Write] = []
    scope = f"{random.SystemRandom().getrandbits(40):x}"
    slots = asyncio.Semaphore(8)

    async def run_saga(saga_id: str, rng: random.Random, findings: Findings) -> None:
        names = [f"{scope}/{name}" for name in rng.sample(RESOURCES, rng.randint(1, 3))]
        async with slots:
            with suppress(AlreadyFailed):
                await CompetingSaga(Contender(ledger, saga_id), rng, findings, writes, locks).run(names)

    findings = await many(ledger, run_saga, seed=seed, sagas=sagas, stop_at_first=True)
    findings.bad += [f"left behind: {lock}" for lock in await ledger.locks("fuzz", scope)]
    return findings


@dataclass
class CompetingSaga:
    """One saga, with the operator who waives its stuck steps."""

    saga: Contender
    rng: random.Random
    findings: Findings
    writes: list[Write]
    locks: bool

    async def run(self, names: list[str]) -> None:
        await self._pause()
        ending = self.rng.choice(
            ["commit", "commit", "fail", "terminate", "fail after seal", "undo after commit"]
        )
        if not await self._write_all(names):
            ending = "refused"
        self.findings.ended[ending] += 1
        if ending not in ("refused", "fail", "terminate"):
            await self.saga.seal()
            await self._pause()
        if ending.endswith("commit"):
            self._set_provisional(provisional=False)
            await self.saga.ledger.promote(self.saga.id)
            await self._pause()
        if ending in ("terminate", "undo after commit"):
            while await self.saga.claim():
                await self._pause()
            self._set_provisional(provisional=True)
        if ending != "commit":
            await self.saga.ledger.unwind(self.saga.id, self.saga.epoch)
            await self._undo_all()

    async def _write_all(self, names: list[str]) -> bool:
        declared = self.locks and self.rng.random() < 0.5
        if declared and not await self._wait("locks", names, declared=True):
            return False
        for name in names:
            while not isinstance(await self.saga.begin(name, lock=self.locks and not declared), Go):
                if not await self._wait(name, [name] * self.locks, declared=False):
                    return False
            write = Write(self.saga.id, name)
            if self.locks:
                exposed = [other for other in self.writes if other.provisional and other.overlaps(write)]
                self.findings.bad += [f"{write} began over {other}" for other in exposed]
            await self._pause()
            self.writes.append(write)
            await self.saga.finish(name)
        return True

    async def _wait(self, request: str, names: list[str], *, declared: bool) -> bool:
        while blocked := await self.saga.ledger.acquire(self.saga.at(request), names, take=declared):
            if blocked.reason is BlockReason.DEADLOCK and declared:
                self.findings.bad.append(f"{self.saga.id} declared its locks and is a deadlock victim")
            if blocked.reason in (BlockReason.DEADLOCK, BlockReason.QUARANTINED):
                self.findings.ended[blocked.reason] += 1
                return False
            await self._pause()
        return True

    async def _undo_all(self) -> None:
        stuck = [write for write in reversed(self._list_own_writes()) if not await self._undo(write)]
        for write in stuck:
            await self._pause()
            write.provisional = False
            await self.saga.ledger.resolve(self.saga.at(write.resource), OperatorAction.WAIVE, who="anna")

    async def _undo(self, write: Write) -> bool:
        ledger, at = self.saga.ledger, self.saga.at(write.resource)
        while not isinstance(
            admission := await ledger.undo_begin(at, UndoBeginRequest(ttl=600, whole=True)), UndoGo
        ):
            await self._pause()
        await self._pause()
        later = [other for other in self.writes[self.writes.index(write) :] if other.overlaps(write)]
        if self.locks and admission.conflict and not later:
            self.findings.bad.append(f"{write} has a false conflict with {admission.conflict}")
        if admission.conflict or self.rng.random() < 0.05:
            await ledger.undo_finish(at, admission.attempt, UndoOutcome.CONFLICT)
            return False
        self.findings.bad += [f"the undo of {write} removed {other}" for other in later]
        self.writes.remove(write)
        await ledger.undo_finish(at, admission.attempt, UndoOutcome.UNDONE)
        return True

    def _list_own_writes(self) -> list[Write]:
        return [write for write in self.writes if write.saga == self.saga.id]

    def _set_provisional(self, *, provisional: bool) -> None:
        for write in self._list_own_writes():
            write.provisional = provisional

    async def _pause(self) -> None:
        if self.findings.bad:
            raise AlreadyFailed
        await asyncio.sleep(self.rng.random() * 0.04)
