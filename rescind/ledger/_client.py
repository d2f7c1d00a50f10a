"""The ledger client. Each method calls one SQL function in one round trip and one transaction."""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from datetime import timedelta
from typing import Annotated, Any

from pydantic import BeforeValidator, JsonValue
from pydantic_core import to_json

from rescind.contract._models import Repeat
from rescind.evidence._classification import AttemptOutcome
from rescind.ledger._connection import (
    LedgerConnection,
    StoredJson,
    encode_jsonb,
    encode_optional_jsonb,
    truncate_message,
)
from rescind.ledger._decoders import ResultDecoder, object_decoder, single_value_decoder, tagged_union_decoder
from rescind.ledger._errors import LedgerBehind
from rescind.ledger._options import encode_options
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
    LookupFinding,
    OpenGate,
    OpenSaga,
    OpenTool,
    OutstandingEffectRow,
    Replay,
    SagaOutline,
    SagaSummary,
    SagaView,
    Sealed,
    SettleResult,
    UndoDone,
    UndoGo,
    Unfinished,
    Wait,
)
from rescind.ledger._verify import StoredSagaRows, Verified
from rescind.protocol._states import OperatorAction, RecordState, SagaState, UndoOutcome

_DECODE_BEGIN: ResultDecoder[Go | Replay | Busy | LedgerRefusal] = tagged_union_decoder(
    go=Go, replay=Replay, busy=Busy, refused=LedgerRefusal
)
_DECODE_UNDO_BEGIN: ResultDecoder[UndoGo | UndoDone | Busy | LedgerRefusal] = tagged_union_decoder(
    go=UndoGo, done=UndoDone, busy=Busy, refused=LedgerRefusal
)
_DECODE_SETTLE: ResultDecoder[SettleResult | Wait] = tagged_union_decoder(settled=SettleResult, wait=Wait)
_DECODE_SEAL: ResultDecoder[Sealed | LedgerRefusal] = tagged_union_decoder(
    sealed=Sealed, refused=LedgerRefusal
)
_DECODE_FINISH: ResultDecoder[Finished] = object_decoder(Finished)
_DECODE_FENCE: ResultDecoder[Fenced] = object_decoder(Fenced)
_DECODE_STORED_JSON: ResultDecoder[JsonValue] = single_value_decoder(StoredJson)
_DECODE_EFFECT_STATE: ResultDecoder[RecordState] = single_value_decoder(RecordState)
_DECODE_SAGA_STATE: ResultDecoder[SagaState] = single_value_decoder(SagaState)
_DECODE_OUTSTANDING: ResultDecoder[list[OutstandingEffectRow]] = single_value_decoder(
    list[OutstandingEffectRow]
)
_DECODE_STRINGS: ResultDecoder[list[str]] = single_value_decoder(list[str])
_DECODE_APPROVAL: ResultDecoder[GateAnswer | LedgerRefusal] = tagged_union_decoder(
    gate=GateAnswer, refused=LedgerRefusal
)
_DECODE_PENDING_APPROVALS: ResultDecoder[list[OpenGate]] = single_value_decoder(list[OpenGate])


def _flatten_saga_view(response: dict[str, Any]) -> dict[str, Any] | None:
    """Merge a saga's row with its effects and journal."""
    row: dict[str, Any] | None = response["saga"]
    return row and response | row


_DECODE_SAGA_VIEW: ResultDecoder[SagaView | None] = object_decoder(
    Annotated[SagaView | None, BeforeValidator(_flatten_saga_view)]
)
_DECODE_SUMMARIES: ResultDecoder[list[SagaSummary]] = single_value_decoder(list[SagaSummary])
_DECODE_TOOLS: ResultDecoder[list[OpenTool]] = single_value_decoder(list[OpenTool])
_DECODE_RECORDED_SAGAS: ResultDecoder[list[StoredSagaRows]] = single_value_decoder(list[StoredSagaRows])
_DECODE_UNRESOLVED_SAGA: ResultDecoder[OpenSaga | None] = single_value_decoder(OpenSaga | None)
_DECODE_UNRESOLVED_SAGAS: ResultDecoder[list[OpenSaga]] = single_value_decoder(list[OpenSaga])
_DECODE_RESOLVE: ResultDecoder[SettleResult | Wait | LedgerRefusal] = tagged_union_decoder(
    resolved=SettleResult, wait=Wait, refused=LedgerRefusal
)


@dataclass(frozen=True, slots=True)
class _SweepCounts:
    """The ledger's sweep count `n`, and Temporal's count `behind` while that is higher."""

    n: int
    behind: int | None


_DECODE_CLAIM: ResultDecoder[Claimed | LedgerRefusal] = tagged_union_decoder(
    claimed=Claimed, refused=LedgerRefusal
)
_DECODE_WATERMARK: ResultDecoder[_SweepCounts] = object_decoder(_SweepCounts)
_DECODE_OUTLINE: ResultDecoder[SagaOutline | None] = object_decoder(SagaOutline | None)
_DECODE_UNFINISHED: ResultDecoder[list[Unfinished]] = single_value_decoder(list[Unfinished])
_DECODE_PROMOTE: ResultDecoder[SagaState | None] = single_value_decoder(SagaState | None)
_DECODE_OPTIONAL_STATE: ResultDecoder[RecordState | None] = single_value_decoder(RecordState | None)
_DECODE_COUNT: ResultDecoder[int | None] = single_value_decoder(int | None)


class Ledger(LedgerConnection):
    """A client for the effect ledger in one database. Use it as an async context manager.

    Every method raises `LedgerUnavailable` if the database is unreachable. Methods that take an epoch raise
    `TakenOver`, without changing anything, if the saga has since been claimed. Durations are in seconds and measured by
    the database's clock, so worker clocks need not be synchronized.
    """

    # Steps and sagas.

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
        origin: Mapping[str, JsonValue] | None = None,
        min_version: int | None = None,
        activity_attempt: int | None = None,
    ) -> Go | Replay | Busy | LedgerRefusal:
        """Record an attempt before it runs. The attempt may proceed only on `Go`, and only for `ttl` seconds.

        Args:
            at: The effect's address.
            tool: The tool's name.
            version: The tool's schema version.
            repeat: When the call may be resent while an earlier attempt's outcome is unknown.
            digest: A digest of the tool and request, used to detect reuse of the key.
            request: The request, stored for the compensation.
            ttl: Seconds from now in which the attempt can take effect.
            owner: The ID of the Temporal run that owns the saga.
            approval: Text that names a pre-approval for the journal, or `{"digest": ...}` of an approval request. In
                the second case the approval is consumed, and the attempt is rejected if there is none.
            origin: Where and how the step runs. It is returned with the effect for every undo.
            min_version: The earliest ledger version whose workers may process the saga from now on.
            activity_attempt: Temporal's attempt number.
        """
        headers = origin.get("headers") if origin else None
        options = encode_options(
            origin=origin and {name: value for name, value in origin.items() if name != "headers"},
            min_version=min_version,
            activity_attempt=activity_attempt,
        )
        return await self._call_function(
            _DECODE_BEGIN,
            "begin",
            *(at.saga, at.epoch, at.key, list(at.seq), tool, version, repeat.value, digest),
            *(encode_jsonb(request), ttl, owner, encode_optional_jsonb(approval)),
            *(encode_optional_jsonb(headers), options),
        )

    async def remember(self, at: EffectAddress, attempt: int, before: JsonValue) -> JsonValue:
        """Store an attempt's before-image and return the image that the ledger keeps.

        An earlier attempt's image is kept as long as that attempt may have taken effect. Raises `EffectFenced` if the
        attempt must not proceed.
        """
        return await self._call_function(
            _DECODE_STORED_JSON, "remember", at.saga, at.epoch, at.key, attempt, encode_jsonb(before)
        )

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
        """Record an attempt's outcome. The call is idempotent and is accepted at any time, from any caller.

        Args:
            at: The effect's address. The epoch is ignored.
            attempt: The attempt number from `Go`.
            outcome: The attempt's classified outcome.
            result: The tool's result, if the effect was applied.
            changed: False if the external state already matched the request.
            found: True if the lookup found the effect and this attempt sent no call.
            late: Seconds in which the provider may still act, if the outcome is unknown.
            error: A human-readable error message.
        """
        args = (outcome.value, encode_optional_jsonb(result), changed, found, late, truncate_message(error))
        return await self._call_function(
            _DECODE_FINISH, "finish", at.saga, at.key, list(at.seq), attempt, *args
        )

    async def fence(self, at: EffectAddress) -> Fenced:
        """Block new attempts of an effect, and return its state and the time until the in-flight deadline."""
        return await self._call_function(
            _DECODE_FENCE, "fence", at.saga, at.epoch, at.key, list(at.seq), encode_options()
        )

    async def settle(
        self, at: EffectAddress, verdict: RecordState, result: JsonValue = None, note: str | None = None
    ) -> RecordState | Wait:
        """Record the lookup's verdict on a fenced effect. An outcome that was recorded first wins and is returned.

        The verdict is `APPLIED`, `ABSENT` or `IN_DOUBT`. `ABSENT` returns `Wait` while an attempt may be in flight.
        Raises `IllegalTransition` if the effect is not fenced.
        """
        args = (verdict.value, encode_optional_jsonb(result), truncate_message(note))
        response = await self._call_function(_DECODE_SETTLE, "settle", at.saga, at.epoch, at.key, *args)
        return response.state if isinstance(response, SettleResult) else response

    async def undo_begin(
        self, at: EffectAddress, *, ttl: float, whole: bool
    ) -> UndoGo | UndoDone | Busy | LedgerRefusal:
        """Record an undo attempt before it runs. The attempt may proceed only on `UndoGo`.

        `whole=True` marks the saga as unwinding. A rollback to a savepoint passes False.
        """
        return await self._call_function(
            _DECODE_UNDO_BEGIN,
            "undo_begin",
            at.saga,
            at.epoch,
            at.key,
            list(at.seq),
            ttl,
            whole,
            encode_options(),
        )

    async def undo_finish(
        self,
        at: EffectAddress,
        attempt: int,
        outcome: UndoOutcome,
        restoration: JsonValue = None,
        error: str | None = None,
    ) -> RecordState:
        """Record an undo attempt's outcome, and close an unwinding saga if no effect is outstanding.

        A return value of `APPLIED` means that the effect was applied twice and must be undone again.
        """
        args = (outcome.value, encode_optional_jsonb(restoration), truncate_message(error))
        return await self._call_function(_DECODE_EFFECT_STATE, "undo_finish", at.saga, at.key, attempt, *args)

    async def give_up(self, at: EffectAddress, why: str) -> RecordState:
        """Mark an effect as stuck because it is irreversible or its undo attempts are exhausted."""
        return await self._call_function(
            _DECODE_EFFECT_STATE, "give_up", at.saga, at.epoch, at.key, truncate_message(why)
        )

    async def unwind(self, saga: str, epoch: int, *, limit: int | None = None) -> list[OutstandingEffectRow]:
        """Mark the saga as unwinding and return up to `limit` outstanding effects, newest first.

        No-op effects are marked undone, and the others are not fenced. Raises `IllegalTransition` if the saga is
        committed; claim it first.
        """
        return await self._call_function(_DECODE_OUTSTANDING, "unwind", saga, epoch, limit)

    async def part(self, saga: str, epoch: int, place: tuple[int, ...]) -> list[OutstandingEffectRow]:
        """Return the outstanding effects under the position prefix `place`, newest first, marking no-ops undone."""
        return await self._call_function(_DECODE_OUTSTANDING, "part", saga, epoch, list(place))

    async def missing(self, keys: Iterable[str]) -> list[str]:
        """Return the keys that have no record, for example because the ledger was restored from a backup."""
        return await self._call_function(_DECODE_STRINGS, "missing", list(keys))

    async def seal(self, saga: str, epoch: int, digest: str) -> Sealed | LedgerRefusal:
        """Seal the saga if the keys of its applied effects match `digest` and no effect is unsettled."""
        return await self._call_function(_DECODE_SEAL, "seal", saga, epoch, digest)

    async def report(self, saga: str, epoch: int, body: JsonValue) -> SagaState:
        """Store the saga's report. An open saga becomes unwinding, or closed if no effect is outstanding."""
        return await self._call_function(_DECODE_SAGA_STATE, "report", saga, epoch, encode_jsonb(body))

    # Approvals.

    async def ask(
        self, at: EffectAddress, *, run: str, digest: str, people: int, seconds: float, shown: JsonValue
    ) -> GateAnswer | LedgerRefusal:
        """Record an approval request for a step. Repeating the same request returns its current status.

        Args:
            at: The effect's address.
            run: The ID of the requesting Temporal run.
            digest: A digest of the tool, request and key.
            people: The number of distinct approvers required.
            seconds: The time allowed for approval, and again for using the approval once it is granted.
            shown: The details to show to approvers.
        """
        args = (run, digest, people, seconds, encode_jsonb(shown))
        return await self._call_function(_DECODE_APPROVAL, "ask", at.saga, at.epoch, at.key, *args)

    async def look_at_gate(self, at: EffectAddress) -> GateAnswer | LedgerRefusal:
        """Return the status of an approval request, marking it expired if its deadline has passed."""
        return await self._call_function(_DECODE_APPROVAL, "look_at_gate", at.saga, at.epoch, at.key)

    async def decide(
        self, at: EffectAddress, *, digest: str, verdict: str, who: str, note: str | None, word: str
    ) -> GateAnswer | LedgerRefusal:
        """Record an approver's decision.

        Args:
            at: The effect's address.
            digest: The digest of the request that the approver reviewed.
            verdict: `approve` or `reject`.
            who: The approver's name. It is not authenticated.
            note: The reason for the decision.
            word: The decision ID. A decision that is resent with the same ID is applied only once.
        """
        args = (digest, verdict, truncate_message(who), truncate_message(note), word)
        return await self._call_function(_DECODE_APPROVAL, "decide", at.saga, at.epoch, at.key, *args)

    async def gates(self, prefix: str = "", limit: int = 100) -> list[OpenGate]:
        """Return the pending approval requests of sagas whose ID starts with `prefix`, oldest first."""
        return await self._call_function(_DECODE_PENDING_APPROVALS, "gates", prefix, limit)

    # Reconciliation.

    async def open_effects(self, saga: str, limit: int = 100) -> OpenSaga | None:
        """Return a saga's stuck and in-doubt effects, or None if the saga does not exist."""
        return await self._call_function(_DECODE_UNRESOLVED_SAGA, "open_effects", saga, limit)

    async def desk(self, prefix: str = "", limit: int = 100) -> list[OpenSaga]:
        """Return the sagas with unresolved steps whose ID starts with `prefix`, oldest first."""
        return await self._call_function(_DECODE_UNRESOLVED_SAGAS, "desk", prefix, limit)

    async def resolve(
        self,
        at: EffectAddress,
        verdict: OperatorAction,
        *,
        who: str,
        note: str | None = None,
        result: JsonValue = None,
        word: str | None = None,
        seen: LookupFinding | None = None,
    ) -> RecordState | Wait | LedgerRefusal:
        """Record an operator's decision on an effect that is stuck or in doubt.

        Args:
            at: The effect's address.
            verdict: The decision. After a retry, an effect in doubt stays in doubt until it is looked up again.
            who: The operator's name. It is not authenticated.
            note: The reason for the decision.
            result: The tool result that the operator confirms.
            word: The decision ID. A decision that is resent with the same ID is applied only once.
            seen: The lookup's finding. If it contradicts the verdict `done`, the effect is resolved with residue.
        """
        lookup = (
            None if seen is None else {"words": truncate_message(seen.words), "disagrees": seen.disagrees}
        )
        args = (
            verdict.value,
            truncate_message(who),
            truncate_message(note),
            encode_optional_jsonb(result),
            word,
        )
        lookup_json = None if lookup is None else to_json(lookup).decode()
        response = await self._call_function(
            _DECODE_RESOLVE, "resolve", at.saga, at.epoch, at.key, *args, lookup_json
        )
        return response.state if isinstance(response, SettleResult) else response

    # Recovery.

    async def promote(self, saga: str) -> SagaState | None:
        """Commit a sealed saga whose workflow has completed. Return its state, or None if it does not exist."""
        return await self._call_function(_DECODE_PROMOTE, "promote", saga)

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
        """Claim a saga for an undo, locking out all callers with an earlier epoch. The call is idempotent.

        The saga becomes unwinding. In a partial undo it stays committed, and the selected keys stay recorded until
        their effects are no longer outstanding.

        Args:
            saga: The saga's ledger ID.
            epoch: The epoch that the caller last read.
            owner: The new owner.
            extent: `UNFINISHED` rejects a committed saga, so that a delayed sweeper cannot undo one. `WHOLE` accepts a
                committed saga, and `PART` requires one.
            why: The reason, for the journal.
            part: With `PART`, the keys of the effects to undo.
            agreed: The digest of the approval that the claim consumes, or None if no approval is required.
        """
        args = (extent.value, truncate_message(why), list(part), agreed)
        return await self._call_function(_DECODE_CLAIM, "claim", saga, epoch, owner, *args)

    async def compare(self, namespace_id: str, remembered: int | None, *, is_look: bool) -> int:
        """Compare the ledger's sweep count with Temporal's to detect a restored backup, and return the count.

        Args:
            namespace_id: The namespace ID.
            remembered: The count that Temporal recorded, if any.
            is_look: True if the caller is a sweep, which increments the count.

        Raises:
            LedgerBehind: The ledger's count is lower. It rejects all attempts until `bring_in_step` is called.
        """
        watermark = await self._call_function(
            _DECODE_WATERMARK, "compare_watermark", namespace_id, remembered, is_look
        )
        if watermark.behind is not None:
            raise LedgerBehind(
                f"The ledger is behind Temporal (it recorded {watermark.n} sweeps, but Temporal recorded "
                f"{watermark.behind})"
            )
        return watermark.n

    async def mistrust(self, at: EffectAddress, *, late: float, why: str) -> RecordState | None:
        """Record that a restored ledger may have lost an attempt of an effect.

        A recorded final outcome is kept, and None is returned. Otherwise the effect becomes `intended` with one more
        unreported attempt if it has a before-image, or `in_doubt` if it has none.

        Args:
            at: The effect's address. The epoch is ignored.
            late: Seconds in which the lost attempt may still take effect.
            why: The reason to show to operators.
        """
        return await self._call_function(
            _DECODE_OPTIONAL_STATE, "mistrust", at.saga, at.key, list(at.seq), late, truncate_message(why)
        )

    async def bring_in_step(self, namespace_id: str, who: str) -> bool:
        """Mark a restored ledger as in sync, so that attempts can start again. Return False if it was not behind."""
        return await self._call_function(_DECODE_COUNT, "bring_in_step", namespace_id, who) is not None

    async def unattended(self, namespace_id: str, within: timedelta) -> list[str]:
        """Return the IDs of other namespaces that have unfinished sagas and were not swept in the last `within`."""
        return await self._call_function(_DECODE_STRINGS, "unattended", namespace_id, within.total_seconds())

    async def outline(self, saga: str) -> SagaOutline | None:
        """Return a saga with its effects in order, or None if it does not exist."""
        return await self._call_function(_DECODE_OUTLINE, "outline", saga)

    async def sweep(self, namespace_id: str, limit: int = 1000, *, after: str = "") -> list[Unfinished]:
        """Return up to `limit` unfinished sagas of a namespace, ordered by ID and starting after the ID `after`.

        The ledger does not know whether their workflows are still running; query Temporal for that.
        """
        return await self._call_function(_DECODE_UNFINISHED, "sweep", namespace_id, after, limit)

    async def look_again(self, sagas: Iterable[str]) -> list[Unfinished]:
        """Return current `sweep` rows for the given sagas, even if they have finished since."""
        return await self._call_function(_DECODE_UNFINISHED, "looked_at", list(sagas))

    # Read-only queries.

    async def show(self, saga: str) -> SagaView | None:
        """Return a saga with its effects and journal, or None if it does not exist."""
        return await self._call_function(_DECODE_SAGA_VIEW, "show", saga)

    async def sagas(self, prefix: str = "", limit: int = 100) -> list[SagaSummary]:
        """Return the newest sagas whose ID (`<namespace ID>/<workflow ID>/<first run ID>`) starts with `prefix`."""
        return await self._call_function(_DECODE_SUMMARIES, "list_sagas", prefix, limit)

    async def sagas_of(self, workflow_id: str, limit: int = 100) -> list[SagaSummary]:
        """Return the newest sagas of a workflow ID in all namespaces, including IDs of the form `<workflow_id>/...`."""
        return await self._call_function(_DECODE_SUMMARIES, "sagas_of", workflow_id, limit)

    async def open_tools(self, namespace_id: str) -> list[OpenTool]:
        """Return the tool versions that a namespace's unfinished sagas and unresolved effects still need."""
        return await self._call_function(_DECODE_TOOLS, "open_tools", namespace_id)

    async def verify(self, prefix: str = "", *, page: int = 200) -> Verified:
        """Check the sagas whose ID starts with `prefix` against their journals.

        Each page is read in one statement, so workers can keep running.
        """
        verified, after = Verified(), ""
        while True:
            records = await self._call_function(_DECODE_RECORDED_SAGAS, "on_record", prefix, after, page)
            for saga in records:
                verified.add(saga)
            if len(records) < page:
                return verified
            after = records[-1].id
