"""Ledger calls for approvals, unresolved steps and the identity of the operators who decide on them.

The fields of the result types are keys in the JSON that the SQL functions return. If a field with a default is renamed
on one side only, it silently gets that default.

Some names are those of the SQL: a *gate* is an approval request, the *desk* lists the sagas that need an operator, and
a *word* is the ID of a decision.
"""

from collections.abc import Iterable
from dataclasses import dataclass, replace
from datetime import datetime
from enum import StrEnum
from typing import Annotated

from pydantic import Field, JsonValue

from rescind._core.ledger._connection import LedgerConnection, ResultDecoder, tagged_union_decoder
from rescind._core.ledger._labels import ENCRYPTED_LABEL, dump_labels
from rescind._core.ledger._results import (
    EffectAddress,
    GateAnswer,
    LedgerRefusal,
    OpenGate,
    SettleResult,
    StoredOrigin,
    Wait,
)
from rescind._core.ledger._values import (
    JsonDocument,
    StoredJson,
    encode_jsonb,
    encode_optional_jsonb,
    truncate_message,
)
from rescind._core.protocol._cases import UnresolvedReason
from rescind._core.protocol._guidance import RETRY_IN_PROGRESS, Guidance, get_guidance
from rescind._core.protocol._labels import SagaLabels
from rescind._core.protocol._operator_input import Hold, Identity, ResultField, format_result_template
from rescind._core.protocol._remains import Remains, describe_remains
from rescind._core.protocol._states import OperatorAction, RecordState, SagaState


@dataclass(frozen=True, slots=True)
class OpenEffect:
    """An effect that needs an operator. `describe_open_effects` in operators.sql computes the fields.

    Attributes:
        state: The effect's state. For a disputed effect or an unrepeated undo, which are closed, it is the state to
            which a new decision returns the effect.
        how: Why the effect needs an operator.
        since: When it began to need one.
        undo_try: The number of the last undo attempt.
        undo_tries: How many undo attempts have made a call since the effect was last reopened.
        conflict_saga: The saga with which the undo conflicts.
        is_conflict_cleared: That saga and all others in the way of the undo have been undone.
        is_committed_duplicate: The step took effect twice, and its saga has committed one of the effects.
        is_disputed: An operator has resolved the effect, although the lookup still found it.
        is_unrepeated: The effect is undone, but its compensation never returned and may have stopped halfway.
        is_confirmed: The step's result is from an operator.
        result_fields: The fields of the result that a `confirm` takes.
        is_reopened: An operator has withdrawn a decision and not yet made another, whatever `how` says.
        is_handed_over: A repair reopened the effect, because it could not replay the step's history.
        goes_forward: The saga is past its pivot, so nothing undoes the step.
        has_failed: The step has failed past the pivot, and is absent or partly applied. Unless it `goes_forward`, it
            is absent instead, and waits before the saga's rollback.
        waits_until: When the workflow stops waiting for a decision about that failed step, if it waits.
        is_pending: That failed step's lookup is still being repeated.
        waits_for_pivot: In a rollback, the undo of this earlier step waits while the pivot may still have an effect.
        can_hold_forward: An operator can hold the step in order to do its work.
        has_expired_hold: Such a hold has expired, so the operator may have done that work.
        has_unknown_undo: A call of the compensation may have taken effect without returning.
        is_being_retried: Its undo is due or running again. `state` and `how` are those from before that retry.
    """

    key: str
    seq: tuple[int, ...]
    tool: str
    version: int
    request: StoredJson
    before: StoredJson
    state: RecordState
    how: Annotated[UnresolvedReason, Field(validation_alias="cause")]
    since: datetime
    error: str | None
    undo_try: int
    undo_tries: int = 0
    origin: StoredOrigin = None
    conflict_saga: str | None = None
    is_conflict_cleared: bool = False
    is_committed_duplicate: bool = False
    result: StoredJson = None
    is_disputed: bool = False
    is_confirmed: bool = False
    hold: Hold | None = None
    result_fields: tuple[ResultField, ...] = ()
    is_reopened: bool = False
    goes_forward: bool = False
    has_failed: bool = False
    waits_for_pivot: bool = False
    is_unrepeated: bool = False
    is_pending: bool = False
    can_hold_forward: bool = False
    has_expired_hold: bool = False
    is_handed_over: bool = False
    has_unknown_undo: bool = False
    is_being_retried: bool = False
    waits_until: datetime | None = None

    @property
    def guidance(self) -> Guidance:
        """What the commands and the console say about the effect."""
        return RETRY_IN_PROGRESS if self.is_being_retried else get_guidance(self)

    @property
    def has_options(self) -> bool:
        """Whether its decisions depend on its saga, so that its advice lists them instead of its guidance."""
        return self.goes_forward or self.has_failed

    @property
    def remains(self) -> Remains:
        """The effect as every view describes it."""
        return describe_remains(self, self.error or "reason unknown")

    @property
    def result_template(self) -> str:
        """The JSON that `confirm` takes, with placeholders in capitals."""
        return format_result_template(self.result_fields)


@dataclass(frozen=True, slots=True)
class OpenSaga:
    """A saga's unresolved effects. `effects` holds the newest ones first, and `total` counts them all.

    `error` and `failed_at` come from the saga's stored report, or from the reason for its rollback while it
    `is_rolling_back`, which means that an undo has further steps to go. `pivot` and `has_stopped` are as in `SagaView`.
    `unsettled` has the steps that were running when a workflow stopped past its pivot, and can no longer report.
    """

    id: str
    state: SagaState
    epoch: int
    owner: str | None
    error: str | None
    failed_at: str | None
    total: int
    effects: tuple[OpenEffect, ...]
    min_version: int = 0
    pivot: str | None = None
    has_stopped: bool = False
    unsettled: tuple[OpenEffect, ...] = ()
    is_rolling_back: bool = False


@dataclass(frozen=True, slots=True)
class LookupFinding:
    """The lookup's finding at the time of an operator's decision, and whether it contradicts the decision."""

    text: str
    disagrees: bool = False


class KeepObstacle(StrEnum):
    """Why a saga's effects were not kept. `NEW_TOOL` means that a step of another tool has begun meanwhile."""

    NOT_OPEN = "not_open"
    NO_EFFECTS = "no_effects"
    UNDOING = "undoing"
    NEW_TOOL = "new_tool"


@dataclass(frozen=True, slots=True)
class KeepAnswer:
    """The saga's state after `keep`. `is_repeat` means that an earlier decision has already kept its effects."""

    state: SagaState
    is_repeat: bool
    obstacle: KeepObstacle | None


_DECODE_APPROVAL: ResultDecoder[GateAnswer | LedgerRefusal] = tagged_union_decoder(
    gate=GateAnswer, refused=LedgerRefusal
)
_DECODE_RESOLVE: ResultDecoder[SettleResult | Wait | LedgerRefusal] = tagged_union_decoder(
    resolved=SettleResult, wait=Wait, refused=LedgerRefusal
)


class ApprovalMethods(LedgerConnection):
    """Requests, decides and lists approvals."""

    async def ask(
        self,
        at: EffectAddress,
        *,
        run: str,
        digest: str,
        people: int,
        seconds: float,
        shown: JsonValue,
        labels: SagaLabels | None = None,
        tool: str | None = None,
        has_failed: bool = False,
        is_before_undo: bool = False,
    ) -> GateAnswer | LedgerRefusal:
        """Record an approval request for a step. Repeating the same request returns its current status.

        Args:
            at: The effect's address.
            run: The ID of the requesting Temporal run.
            digest: A digest of the tool, request and key.
            people: The number of distinct approvers required.
            seconds: The time allowed for approval, and again for using the approval once it is granted.
            shown: The details to show to approvers.
            labels: What operators find the saga by, if it has no step yet.
            tool: The step's tool, by which operators find the saga too.
            has_failed: Whether the step has failed, so that the request is to call it again.
            is_before_undo: Whether the saga can still roll back, so that it needs no pivot for that request.
        """
        options = JsonDocument(
            {
                "labels": dump_labels(labels, self._encryption),
                "tool": tool,
                "failed_at": [*at.seq] if has_failed else None,
                "is_before_undo": is_before_undo,
            },
            encrypt=[ENCRYPTED_LABEL],
        )
        return await self._call_function(
            _DECODE_APPROVAL,
            "ask",
            at.saga,
            at.epoch,
            at.key,
            run,
            digest,
            people,
            seconds,
            encode_jsonb(shown),
            options,
        )

    async def look_at_gate(self, at: EffectAddress) -> GateAnswer | LedgerRefusal:
        """Return the status of an approval request, marking it expired if its deadline has passed."""
        return await self._call_function(_DECODE_APPROVAL, "look_at_gate", at.saga, at.epoch, at.key)

    async def decide(
        self,
        at: EffectAddress,
        *,
        digest: str,
        verdict: str,
        who: str | Identity,
        note: str | None,
        decision_id: str,
    ) -> GateAnswer | LedgerRefusal:
        """Record an approver's decision.

        Args:
            at: The effect's address.
            digest: The digest of the request that the approver reviewed.
            verdict: `approve` or `reject`.
            who: The approver. A plain name is recorded as unverified.
            note: The reason for the decision.
            decision_id: Identifies the decision, which is applied only once if it is resent.
        """
        return await self._call_function(
            _DECODE_APPROVAL,
            "decide",
            at.saga,
            at.epoch,
            at.key,
            digest,
            verdict,
            _to_identity(who).name,
            truncate_message(note),
            decision_id,
            dump_author(who),
        )

    async def gates(self, prefix: str = "", limit: int = 100) -> list[OpenGate]:
        """Return the pending approval requests of sagas whose ID starts with `prefix`, oldest first."""
        pending = await self._call_for_value(list[OpenGate], "gates", prefix, limit)
        return [with_plain_digest(approval) for approval in pending]


class UnresolvedCalls(LedgerConnection):
    """Lists unresolved steps and records operator decisions."""

    async def open_effects(
        self, saga: str, limit: int = 100, *, with_disputed: bool = False, with_retried: bool = False
    ) -> OpenSaga | None:
        """Return a saga's stuck and in-doubt effects, or None if the saga does not exist.

        `with_disputed` adds the closed ones that accept a decision: disputed steps and unrepeated undos.
        `with_retried` adds those whose retry is in progress.
        """
        options: dict[str, JsonValue] = (
            {"with_disputed": True, "with_unrepeated": True} if with_disputed else {}
        )
        if with_retried:
            options["with_retried"] = True
        return await self._call_for_value(OpenSaga | None, "open_effects", saga, limit, JsonDocument(options))

    async def desk(self, prefix: str = "", limit: int = 100) -> list[OpenSaga]:
        """Return the sagas with steps for an operator whose ID starts with `prefix`, oldest first."""
        return await self._call_for_value(list[OpenSaga], "desk", prefix, limit)

    async def resolve(
        self,
        at: EffectAddress,
        verdict: OperatorAction,
        *,
        who: str | Identity,
        note: str | None = None,
        result: JsonValue = None,
        decision_id: str | None = None,
        seen: LookupFinding | None = None,
        seconds: float | None = None,
        corrects: bool = False,
        fingerprint: str | None = None,
        is_bulk: bool = False,
    ) -> RecordState | Wait | LedgerRefusal:
        """Record an operator's decision on an effect.

        Args:
            at: The effect's address.
            verdict: The decision. After a retry, an effect in doubt stays in doubt until it is looked up again.
            who: The operator. A plain name is recorded as unverified.
            note: The reason for the decision.
            result: The tool result that the operator confirms.
            decision_id: Identifies the decision, which is applied only once if it is resent.
            seen: The lookup's finding. If it contradicts the verdict `done`, the effect is resolved with residue.
            seconds: How long a hold lasts. Zero ends the current hold, whoever has it.
            corrects: Whether the decision may replace a `done` that the lookup contradicted, or an unrepeated undo.
            fingerprint: The fingerprint of the confirmed result, as for `settle`.
            is_bulk: Whether a retry is one of many, and so does not vouch that an unanswered compensation did nothing.
        """
        finding: JsonValue = None
        if seen is not None:
            finding = {"words": seen.text[:10_000], "disagrees": seen.disagrees}
        options: dict[str, JsonValue] = {"seconds": seconds, "fingerprint": fingerprint}
        if corrects:
            options["corrects"] = True
        if is_bulk:
            options["is_bulk"] = True
        response = await self._call_function(
            _DECODE_RESOLVE,
            "resolve",
            at.saga,
            at.epoch,
            at.key,
            verdict.value,
            _to_identity(who).name,
            truncate_message(note),
            encode_optional_jsonb(result),
            decision_id,
            JsonDocument(finding, encrypt=["words"]),
            dump_author(who),
            JsonDocument(options),
        )
        return response.state if isinstance(response, SettleResult) else response

    async def keep(
        self,
        saga: str,
        *,
        who: str | Identity,
        note: str,
        tools: Iterable[str] | None = None,
        epoch: int | None = None,
    ) -> KeepAnswer:
        """Waive all outstanding effects of an open saga, close it and lock out its workflow. The call is idempotent.

        Args:
            saga: The saga's ledger ID.
            who: The operator. A plain name is recorded as unverified.
            note: The reason for the decision.
            tools: The tools that the operator may decide about, or None for all.
            epoch: Only a repair passes one.
        """
        tool_names = None if tools is None else list(tools)
        return await self._call_for_object(
            KeepAnswer, "keep", saga, epoch, tool_names, truncate_message(note), dump_author(who)
        )

    async def escalate_step(self, at: EffectAddress, why: str) -> RecordState:
        """Mark a step that no worker will process as stuck, or as in doubt if it is unsettled. Return its state."""
        return await self._call_for_value(
            RecordState, "escalate_step", at.saga, at.epoch, at.key, list(at.seq), truncate_message(why)
        )

    async def record_explicit_undo(self, at: EffectAddress) -> RecordState:
        """Record that the workflow compensated a step itself after the seal. Return the step's state."""
        return await self._call_for_value(RecordState, "record_explicit_undo", at.saga, at.key)


class IdentityCalls(LedgerConnection):
    """The part of `Ledger` that supports verified identity."""

    async def requires_proof(self, namespace_id: str) -> bool:
        """Return whether the namespace's workers have an operator policy, so that decisions need a proof."""
        return await self._call_for_value(bool, "requires_proof", namespace_id)

    async def find_proof(self, saga: str, proof_id: str) -> Identity | None:
        """Return the author of the decision that consumed a proof, or None if the proof is unused."""
        return await self._call_for_value(Identity | None, "find_proof", saga, proof_id)


def _to_identity(who: str | Identity) -> Identity:
    """Treat a plain name as unverified."""
    return Identity(name=who[:10_000]) if isinstance(who, str) else who


def dump_author(who: str | Identity | None) -> JsonDocument:
    """Return the journal fields `who`, `identity`, `proof` and `policy` of a decision. An automatic one has none."""
    if who is None:
        return JsonDocument({})
    author = _to_identity(who)
    fields: dict[str, JsonValue] = {
        "who": author.name,
        "identity": author.method.value,
        "proof": author.proof.model_dump() if author.proof else None,
        "policy": author.policy,
    }
    return JsonDocument(fields, encrypt=["proof.statement", "proof.signature"])


def with_plain_digest(approval: OpenGate) -> OpenGate:
    """Replace a keyed digest with the plain one that the workflow expects in a decision, which `shown` has."""
    digest = approval.shown.get("digest") if isinstance(approval.shown, dict) else None
    return replace(approval, digest=digest) if isinstance(digest, str) else approval
