"""The ledger as the workers use it: every method is one statement, one round trip and one transaction."""

from collections.abc import Iterable
from dataclasses import dataclass
from datetime import timedelta
from typing import Annotated, Any

from pydantic import BeforeValidator, JsonValue
from pydantic_core import to_json

from rescind.contract._models import Repeat
from rescind.evidence._classification import AttemptOutcome
from rescind.ledger._connection import LedgerConnection, Stored, encode, encode_optional, plain
from rescind.ledger._decoders import Reads, one_of, only, whole
from rescind.ledger._errors import LedgerBehind
from rescind.ledger._results import (
    Busy,
    Claimed,
    EffectAddress,
    Extent,
    Fenced,
    Finished,
    GateAnswer,
    Go,
    LedgerRefusal,
    OpenGate,
    OpenSaga,
    OpenTool,
    Replay,
    SagaOutline,
    SagaSummary,
    SagaView,
    Sealed,
    Seen,
    Settled,
    Standing,
    UndoDone,
    UndoGo,
    Unfinished,
    Wait,
)
from rescind.ledger._verify import OnRecord, Verified
from rescind.protocol._states import PersonsVerdict, RecordState, SagaState, UndoOutcome

_BEGUN: Reads[Go | Replay | Busy | LedgerRefusal] = one_of(
    go=Go, replay=Replay, busy=Busy, refused=LedgerRefusal
)
_UNDO: Reads[UndoGo | UndoDone | Busy | LedgerRefusal] = one_of(
    go=UndoGo, done=UndoDone, busy=Busy, refused=LedgerRefusal
)
_SETTLED: Reads[Settled | Wait] = one_of(settled=Settled, wait=Wait)
_SEALED: Reads[Sealed | LedgerRefusal] = one_of(sealed=Sealed, refused=LedgerRefusal)
_FINISHED: Reads[Finished] = whole(Finished)
_FENCED: Reads[Fenced] = whole(Fenced)
_STORED: Reads[JsonValue] = only(Stored)
_STATE: Reads[RecordState] = only(RecordState)
_SAGA_STATE: Reads[SagaState] = only(SagaState)
_STANDING: Reads[list[Standing]] = only(list[Standing])
_KEYS: Reads[list[str]] = only(list[str])
_GATE: Reads[GateAnswer | LedgerRefusal] = one_of(gate=GateAnswer, refused=LedgerRefusal)
_GATES: Reads[list[OpenGate]] = only(list[OpenGate])


def _as_one(shown: dict[str, Any]) -> dict[str, Any] | None:
    """A saga's row with its effects and its journal in it."""
    row: dict[str, Any] | None = shown["saga"]
    return row and shown | row


_VIEW: Reads[SagaView | None] = whole(Annotated[SagaView | None, BeforeValidator(_as_one)])
_SUMMARIES: Reads[list[SagaSummary]] = only(list[SagaSummary])
_TOOLS: Reads[list[OpenTool]] = only(list[OpenTool])
_ON_RECORD: Reads[list[OnRecord]] = only(list[OnRecord])
_OPEN: Reads[OpenSaga | None] = only(OpenSaga | None)
_DESK: Reads[list[OpenSaga]] = only(list[OpenSaga])
_RESOLVED: Reads[Settled | Wait | LedgerRefusal] = one_of(resolved=Settled, wait=Wait, refused=LedgerRefusal)


@dataclass(frozen=True, slots=True)
class _Watermark:
    """How many looks of the sweeper the ledger has counted, and what Temporal remembers while that is more."""

    n: int
    behind: int | None


_CLAIMED: Reads[Claimed | LedgerRefusal] = one_of(claimed=Claimed, refused=LedgerRefusal)
_WATERMARK: Reads[_Watermark] = whole(_Watermark)
_OUTLINE: Reads[SagaOutline | None] = whole(SagaOutline | None)
_UNFINISHED: Reads[list[Unfinished]] = only(list[Unfinished])
_PROMOTED: Reads[SagaState | None] = only(SagaState | None)
_MISTRUSTED: Reads[RecordState | None] = only(RecordState | None)
_COUNT: Reads[int | None] = only(int | None)
_NAMESPACES: Reads[list[str]] = only(list[str])


class Ledger(LedgerConnection):
    """The effect ledger of one database, as an asynchronous context manager.

    Every method raises `LedgerUnavailable` when the database does not answer, and those that are given an
    epoch raise `TakenOver` when somebody else has claimed the saga; the second leaves the record as it was.
    Durations are seconds; only the database's clock decides, so the clocks of the workers need not agree.
    """

    # Steps and sagas: what a workflow's worker says.

    async def begin(
        self,
        at: EffectAddress,
        *,
        tool: str,
        version: int,
        repeat: Repeat,
        digest: str,
        request: JsonValue,
        ttl: float,
        owner: str,
        approval: JsonValue = None,
    ) -> Go | Replay | Busy | LedgerRefusal:
        """Put an attempt on record before it acts; only after `Go` may it act, and only within `ttl` seconds.

        Args:
            at: The effect that the attempt is for.
            tool: The tool's name.
            version: The tool's schema version.
            repeat: When the call may be sent again although an earlier attempt has not reported.
            digest: What the request must be equal in, for one key: a digest of tool and request.
            request: The request as it is needed to undo the effect.
            ttl: The time in which the attempt may act and its effect can land, in seconds from now.
            owner: The Temporal run that works on the saga.
            approval: Who has approved the call beforehand, in words, for the journal; or, where people were asked,
                `{"digest": ...}` of what they were: their approval is used up by this, else the attempt is refused.
        """
        return await self._ask(
            _BEGUN,
            "begin",
            *(at.saga, at.epoch, at.key, list(at.seq), tool, version, repeat.value, digest),
            *(encode(request), ttl, owner, encode_optional(approval)),
        )

    async def remember(self, at: EffectAddress, attempt: int, before: JsonValue) -> JsonValue:
        """Store what the attempt is going to overwrite, and return what is on record.

        What an earlier attempt stored stays while that attempt may have acted. Raises `EffectFenced` when the
        attempt must not act any more.
        """
        return await self._ask(_STORED, "remember", at.saga, at.epoch, at.key, attempt, encode(before))

    async def finish(
        self,
        at: EffectAddress,
        attempt: int,
        outcome: AttemptOutcome,
        *,
        result: JsonValue = None,
        changed: bool = True,
        found: bool = False,
        late: float = 0,
        error: str | None = None,
    ) -> Finished:
        """Report what an attempt came to; a report is taken at any time, from anyone, and can be sent again.

        Args:
            at: The effect; its epoch is not looked at.
            attempt: The attempt's number, from `Go`.
            outcome: What the attempt proves about itself.
            result: The result, where the effect stands.
            changed: False if the world was already as wanted.
            found: True if the lookup found the effect, and this attempt did not send its call.
            late: How long the provider may still act, in seconds, where the outcome is unknown.
            error: What went wrong, for people.
        """
        return await self._ask(
            _FINISHED,
            "finish",
            *(at.saga, at.key, list(at.seq), attempt, outcome.value),
            *(encode_optional(result), changed, found, late, plain(error)),
        )

    async def fence(self, at: EffectAddress) -> Fenced:
        """Let no new attempt of this effect through, and say when the last one in flight has landed."""
        return await self._ask(_FENCED, "fence", at.saga, at.epoch, at.key, list(at.seq))

    async def settle(
        self, at: EffectAddress, verdict: RecordState, result: JsonValue = None, note: str | None = None
    ) -> RecordState | Wait:
        """Record what the lookup says of a fenced effect; a report that came first wins, and is returned.

        The verdict is `APPLIED`, `ABSENT` or `IN_DOUBT`. `ABSENT` is answered with `Wait` while an attempt
        may still land. Raises `IllegalTransition` when the effect is not fenced.
        """
        said = (verdict.value, encode_optional(result), plain(note))
        answer = await self._ask(_SETTLED, "settle", at.saga, at.epoch, at.key, *said)
        return answer.state if isinstance(answer, Settled) else answer

    async def undo_begin(
        self, at: EffectAddress, *, ttl: float, whole: bool
    ) -> UndoGo | UndoDone | Busy | LedgerRefusal:
        """Put a try to undo an effect on record before it acts; only after `UndoGo` may it act.

        With `whole` the saga is unwinding from here on; a rollback to a savepoint passes False.
        """
        return await self._ask(_UNDO, "undo_begin", at.saga, at.epoch, at.key, list(at.seq), ttl, whole)

    async def undo_finish(
        self,
        at: EffectAddress,
        attempt: int,
        outcome: UndoOutcome,
        restoration: JsonValue = None,
        error: str | None = None,
    ) -> RecordState:
        """Report what a try to undo came to; the saga is closed when nothing of it stands any more.

        `APPLIED` as the answer means that the effect had happened twice, and has to be undone once more.
        """
        said = (outcome.value, encode_optional(restoration), plain(error))
        return await self._ask(_STATE, "undo_finish", at.saga, at.key, attempt, *said)

    async def give_up(self, at: EffectAddress, why: str) -> RecordState:
        """Hand an effect that cannot be undone, or whose tries are used up, to a person: it is stuck."""
        return await self._ask(_STATE, "give_up", at.saga, at.epoch, at.key, plain(why))

    async def unwind(self, saga: str, epoch: int, *, limit: int | None = None) -> list[Standing]:
        """Start to unwind the whole saga, and list what stands, newest first; no-ops are undone with this.

        Nothing is fenced. Raises `IllegalTransition` when the saga is committed: it has to be claimed first.
        With a `limit` only so many of the newest are listed.
        """
        return await self._ask(_STANDING, "unwind", saga, epoch, limit)

    async def part(self, saga: str, epoch: int, place: tuple[int, ...]) -> list[Standing]:
        """What stands of the effects below one place of an open saga, newest first; no-ops are undone with this."""
        return await self._ask(_STANDING, "part", saga, epoch, list(place))

    async def missing(self, keys: Iterable[str]) -> list[str]:
        """Of these effects, those that are not on record; some may have been lost with an older copy of the ledger."""
        return await self._ask(_KEYS, "missing", list(keys))

    async def seal(self, saga: str, epoch: int, digest: str) -> Sealed | LedgerRefusal:
        """Seal the saga if exactly the effects stand whose keys make `digest`, and none is unsettled."""
        return await self._ask(_SEALED, "seal", saga, epoch, digest)

    async def report(self, saga: str, epoch: int, body: JsonValue) -> SagaState:
        """Store the saga's report; an open saga is unwinding by this, and closed where nothing stands."""
        return await self._ask(_SAGA_STATE, "report", saga, epoch, encode(body))

    # Approvals.

    async def ask(
        self, at: EffectAddress, *, run: str, digest: str, people: int, seconds: float, shown: JsonValue
    ) -> GateAnswer | LedgerRefusal:
        """Put the question on record whether a step may be begun; the same question is asked once.

        Args:
            at: The effect.
            run: The Temporal run that asks.
            digest: Of tool, request and key.
            people: How many different people have to approve.
            seconds: How long they may take, and then how long the approval may wait until it is used.
            shown: What people are to see.
        """
        asked = (run, digest, people, seconds, encode(shown))
        return await self._ask(_GATE, "ask", at.saga, at.epoch, at.key, *asked)

    async def look_at_gate(self, at: EffectAddress) -> GateAnswer | LedgerRefusal:
        """How a question stands; it has expired by this when its time is over."""
        return await self._ask(_GATE, "look_at_gate", at.saga, at.epoch, at.key)

    async def decide(
        self, at: EffectAddress, *, digest: str, verdict: str, who: str, note: str | None, word: str
    ) -> GateAnswer | LedgerRefusal:
        """Take a person's word on a question.

        Args:
            at: The effect.
            digest: Of what the person has seen.
            verdict: `approve` or `reject`.
            who: Who says it, taken on trust.
            note: Why.
            word: The word's id; the same word sent again is answered and not taken twice.
        """
        said = (digest, verdict, plain(who), plain(note), word)
        return await self._ask(_GATE, "decide", at.saga, at.epoch, at.key, *said)

    async def gates(self, prefix: str = "", limit: int = 100) -> list[OpenGate]:
        """The questions that wait for people, of sagas whose id starts with `prefix`, oldest first."""
        return await self._ask(_GATES, "gates", prefix, limit)

    # What needs a person.

    async def open_effects(self, saga: str, limit: int = 100) -> OpenSaga | None:
        """What needs a person in one saga; None if there is no saga of this id."""
        return await self._ask(_OPEN, "open_effects", saga, limit)

    async def desk(self, prefix: str = "", limit: int = 100) -> list[OpenSaga]:
        """The sagas that need a person and whose id starts with `prefix`, oldest first."""
        return await self._ask(_DESK, "desk", prefix, limit)

    async def resolve(
        self,
        at: EffectAddress,
        verdict: PersonsVerdict,
        *,
        who: str,
        note: str | None = None,
        result: JsonValue = None,
        word: str | None = None,
        seen: Seen | None = None,
    ) -> RecordState | Wait | LedgerRefusal:
        """Put a person's word on an effect that is stuck or in doubt on record, with who and why.

        Args:
            at: The effect.
            verdict: What is said. A retry of an effect in doubt leaves it in doubt, to be asked again.
            who: Who says it, taken on trust.
            note: Why.
            result: The result that a person confirms.
            word: The word's id; the same word sent again is answered and not taken twice.
            seen: What the lookup said. Where it disagrees with "done", the effect is resolved and not called clean.
        """
        lookup = None if seen is None else {"words": plain(seen.words), "disagrees": seen.disagrees}
        said = (verdict.value, plain(who), plain(note), encode_optional(result), word)
        told = None if lookup is None else to_json(lookup).decode()
        answer = await self._ask(_RESOLVED, "resolve", at.saga, at.epoch, at.key, *said, told)
        return answer.state if isinstance(answer, Settled) else answer

    # Taking sagas over.

    async def promote(self, saga: str) -> SagaState | None:
        """Commit a sealed saga, once Temporal says COMPLETED; None if there is no such saga."""
        return await self._ask(_PROMOTED, "promote", saga)

    async def claim(
        self,
        saga: str,
        epoch: int,
        owner: str,
        extent: Extent = Extent.UNFINISHED,
        *,
        why: str | None = None,
        part: Iterable[str] = (),
        agreed: str | None = None,
    ) -> Claimed | LedgerRefusal:
        """Take a saga over to undo it: everybody in an earlier epoch is locked out.

        It is unwinding from here on; only where a part of a committed saga is undone it stays committed, and the part
        is on record until nothing of it stands. The same claim sent twice is answered twice.

        Args:
            saga: The saga.
            epoch: The epoch in which the caller has seen it.
            owner: Who takes it.
            extent: UNFINISHED takes no committed saga, so that a sweeper that comes late takes none; WHOLE takes
                it too; PART takes no other.
            why: For the journal.
            part: With PART: the keys of its effects.
            agreed: The digest of what people have to have agreed to, by the approval of the undo; it is used up. None
                where nobody has to.
        """
        wanted = (extent.value, plain(why), list(part), agreed)
        return await self._ask(_CLAIMED, "claim", saga, epoch, owner, *wanted)

    async def compare(self, namespace_id: str, remembered: int | None, *, is_look: bool) -> int:
        """Compare the ledger with what Temporal remembers of it, and count on if this is a look of the sweeper.

        Args:
            namespace_id: The namespace.
            remembered: The count that Temporal remembers; None if it remembers none.
            is_look: Whether to count on.

        Returns:
            The count.

        Raises:
            LedgerBehind: The ledger is older; from here on it lets nobody act, until `bring_in_step`.
        """
        found = await self._ask(_WATERMARK, "compare_watermark", namespace_id, remembered, is_look)
        if found.behind is not None:
            raise LedgerBehind(
                f"This ledger has counted {found.n} looks of the sweeper, and Temporal remembers {found.behind}"
            )
        return found.n

    async def mistrust(self, at: EffectAddress, *, late: float, why: str) -> RecordState | None:
        """Say of an effect that a workflow has called for that a restored ledger may have lost an attempt of it.

        What is on record of its end stays. Otherwise it is `in_doubt`, or, where what was there before is on record,
        `intended` with one more attempt that has not reported. None where nothing was changed.

        Args:
            at: The effect; its epoch is not looked at.
            late: Seconds in which the lost attempt may still act.
            why: For people.
        """
        return await self._ask(_MISTRUSTED, "mistrust", at.saga, at.key, list(at.seq), late, plain(why))

    async def bring_in_step(self, namespace_id: str, who: str) -> bool:
        """Let effects start again in a ledger that was behind; False if it was not."""
        return await self._ask(_COUNT, "bring_in_step", namespace_id, who) is not None

    async def unattended(self, namespace_id: str, within: timedelta) -> list[str]:
        """The ids of other namespaces that have unfinished sagas, and whose sweeper has not looked within a time.

        Args:
            namespace_id: The namespace that asks, which is not among them.
            within: The time, by the database's clock.
        """
        return await self._ask(_NAMESPACES, "unattended", namespace_id, within.total_seconds())

    async def outline(self, saga: str) -> SagaOutline | None:
        """A saga with what each of its effects did, in order; None if there is none of this id."""
        return await self._ask(_OUTLINE, "outline", saga)

    async def sweep(self, namespace_id: str, limit: int = 1000, *, after: str = "") -> list[Unfinished]:
        """Unfinished sagas of one namespace by their ids; whether the owner is gone is Temporal's to say.

        Args:
            namespace_id: The namespace.
            limit: So many at most.
            after: The id of the saga that was looked at last.
        """
        return await self._ask(_UNFINISHED, "sweep", namespace_id, after, limit)

    async def look_again(self, sagas: Iterable[str]) -> list[Unfinished]:
        """The same of these sagas as they are now, whatever has become of them since."""
        return await self._ask(_UNFINISHED, "looked_at", list(sagas))

    # Only read.

    async def show(self, saga: str) -> SagaView | None:
        """A saga with its effects in order and its journal; None if there is none of this name."""
        return await self._ask(_VIEW, "show", saga)

    async def sagas(self, prefix: str = "", limit: int = 100) -> list[SagaSummary]:
        """The newest sagas whose id (namespace id/workflow id/first run id) starts with `prefix`."""
        return await self._ask(_SUMMARIES, "list_sagas", prefix, limit)

    async def sagas_of(self, workflow_id: str, limit: int = 100) -> list[SagaSummary]:
        """The newest sagas of this workflow id, in whichever namespaces; of ids, too, that begin with it and a '/'."""
        return await self._ask(_SUMMARIES, "sagas_of", workflow_id, limit)

    async def open_tools(self, namespace_id: str) -> list[OpenTool]:
        """Tools, with their versions, that effects which stand in one namespace still need."""
        return await self._ask(_TOOLS, "open_tools", namespace_id)

    async def verify(self, prefix: str = "", *, page: int = 200) -> Verified:
        """Compare the sagas whose id starts with `prefix` with what their journals say, page by page.

        Each page is one statement, so that workers may go on meanwhile.
        """
        verified, after = Verified(), ""
        while True:
            found = await self._ask(_ON_RECORD, "on_record", prefix, after, page)
            for saga in found:
                verified.add(saga)
            if len(found) < page:
                return verified
            after = found[-1].id
