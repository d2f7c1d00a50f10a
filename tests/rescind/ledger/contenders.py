"""Sagas that compete for resources, driven directly through the ledger."""

import uuid
from dataclasses import dataclass, field
from typing import Any

from rescind._core.contract._models import Repeat
from rescind._core.ledger._recovery import Claimed, Extent
from rescind._core.ledger._requests import BeginRequest, FinishRequest, UndoBeginRequest
from rescind._core.ledger._results import Blocked, EffectAddress, Go, Sealed, StepIsolation, UndoDone
from rescind._core.ledger._step_row import UndoGo
from rescind._core.protocol._keys import seal_digest
from rescind._core.protocol._states import UndoOutcome
from rescind.evidence._classification import AttemptOutcome
from rescind.ledger import Ledger
from tests.rescind.ledger.steps import EXACT


@dataclass
class Contender:
    """One saga. Each step is named after the resource that it changes."""

    ledger: Ledger
    id: str
    epoch: int = 0
    applied: list[str] = field(default_factory=list[str])

    def at(self, step: str) -> EffectAddress:
        return EffectAddress(self.id, self.epoch, f"{self.id}/{step}", (len(self.applied),))

    async def lock(self, *names: str) -> tuple[str, str] | None:
        """Request locks, and return the reason and the saga that block the request."""
        return describe(await self.ledger.acquire(self.at(f"locks {names}"), names))

    async def begin(
        self, name: str, *, lock: bool = False, irreversible: bool = False, **isolation: Any
    ) -> object:
        return await self.ledger.begin(
            self.at(name),
            BeginRequest(
                tool="test.set",
                version=1,
                repeat=Repeat.DEDUPLICATED,
                digest="digest",
                request={},
                ttl=600,
                owner="run",
                isolation=StepIsolation(
                    (name,) if name else (),
                    lock,
                    detects_conflicts=bool(name) or None,
                    permanent=irreversible,
                    **isolation,
                ),
            ),
        )

    async def write(
        self, name: str, *, lock: bool = False, changed: bool = True, irreversible: bool = False
    ) -> None:
        admission = await self.begin(name, lock=lock, irreversible=irreversible)
        assert isinstance(admission, Go), admission
        await self.finish(name, admission.attempt, changed=changed)

    async def finish(self, name: str, attempt: int = 1, *, changed: bool = True) -> None:
        await self.ledger.finish(
            self.at(name), attempt, FinishRequest(AttemptOutcome.APPLIED, result={}, changed=changed)
        )
        self.applied.append(name)

    async def seal(self) -> None:
        digest = seal_digest(self.at(name).key for name in self.applied)
        assert await self.ledger.seal(self.id, 0, digest) == Sealed()

    async def commit(self) -> None:
        await self.seal()
        await self.ledger.promote(self.id)

    async def claim(self, *steps: str) -> tuple[str, str] | None:
        extent, keys = Extent.PART if steps else Extent.WHOLE, [self.at(step).key for step in steps]
        claim = await self.ledger.claim(self.id, self.epoch, f"undo-{self.epoch}", extent, part=keys)
        self.epoch += isinstance(claim, Claimed)
        return describe(claim)

    async def undo(self, name: str, outcome: UndoOutcome = UndoOutcome.UNDONE) -> tuple[str, str] | None:
        """Make one undo attempt, and return the reason and the saga that prevent it."""
        admission = await self.ledger.undo_begin(self.at(name), UndoBeginRequest(ttl=600, whole=True))
        if not isinstance(admission, UndoGo):
            return describe(admission)
        outcome = UndoOutcome.CONFLICT if admission.conflict else outcome
        await self.ledger.undo_finish(self.at(name), admission.attempt, outcome, EXACT)
        return ("conflict", admission.conflict) if admission.conflict else None


def describe(result: object) -> tuple[str, str] | None:
    """Return the reason and the saga of a `Blocked`, or None for a result that lets the caller proceed."""
    assert isinstance(result, Blocked | Go | Claimed | UndoDone | None), result
    return (result.reason.value, result.saga) if isinstance(result, Blocked) else None


def create_contenders(ledger: Ledger, count: int, saga_id: str = "workflow-{}/run") -> list[Contender]:
    """Return sagas in a namespace of their own."""
    namespace = uuid.uuid4()
    return [Contender(ledger, f"{namespace}/{saga_id.format(number)}") for number in range(count)]
