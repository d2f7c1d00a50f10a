"""The ledger client's methods for approval requests."""

from dataclasses import replace

from pydantic import JsonValue

from rescind.ledger._connection import LedgerConnection
from rescind.ledger._decoders import ResultDecoder, single_value_decoder, tagged_union_decoder
from rescind.ledger._identity import dump_author, to_identity
from rescind.ledger._results import EffectAddress, GateAnswer, LedgerRefusal, OpenGate
from rescind.ledger._values import encode_jsonb, truncate_message
from rescind.protocol._proof import Identity

_DECODE_APPROVAL: ResultDecoder[GateAnswer | LedgerRefusal] = tagged_union_decoder(
    gate=GateAnswer, refused=LedgerRefusal
)
_DECODE_PENDING_APPROVALS: ResultDecoder[list[OpenGate]] = single_value_decoder(list[OpenGate])


class ApprovalMethods(LedgerConnection):
    """Requests, decides and lists approvals."""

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
        self,
        at: EffectAddress,
        *,
        digest: str,
        verdict: str,
        who: str | Identity,
        note: str | None,
        word: str,
    ) -> GateAnswer | LedgerRefusal:
        """Record an approver's decision.

        Args:
            at: The effect's address.
            digest: The digest of the request that the approver reviewed.
            verdict: `approve` or `reject`.
            who: The approver. A plain name is recorded as unverified.
            note: The reason for the decision.
            word: The decision ID. A decision that is resent with the same ID is applied only once.
        """
        args = (digest, verdict, to_identity(who).name, truncate_message(note), word, dump_author(who))
        return await self._call_function(_DECODE_APPROVAL, "decide", at.saga, at.epoch, at.key, *args)

    async def gates(self, prefix: str = "", limit: int = 100) -> list[OpenGate]:
        """Return the pending approval requests of sagas whose ID starts with `prefix`, oldest first."""
        pending = await self._call_function(_DECODE_PENDING_APPROVALS, "gates", prefix, limit)
        return [_with_plain_digest(approval) for approval in pending]


def _with_plain_digest(approval: OpenGate) -> OpenGate:
    """Replace a keyed digest with the one that the workflow expects in a decision."""
    digest = approval.shown.get("digest") if isinstance(approval.shown, dict) else None
    return replace(approval, digest=digest) if isinstance(digest, str) else approval
