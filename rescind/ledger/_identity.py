"""Ledger calls for the identity of operators."""

from pydantic import JsonValue

from rescind.ledger._connection import LedgerConnection
from rescind.ledger._decoders import ResultDecoder, single_value_decoder
from rescind.ledger._values import JsonDocument
from rescind.protocol._proof import Identity

_DECODE_FLAG: ResultDecoder[bool] = single_value_decoder(bool)
_DECODE_IDENTITY: ResultDecoder[Identity | None] = single_value_decoder(Identity | None)


class IdentityCalls(LedgerConnection):
    """The part of `Ledger` that supports verified identity."""

    async def requires_proof(self, namespace_id: str) -> bool:
        """Return whether the namespace's workers have an operator policy, so that decisions need a proof."""
        return await self._call_function(_DECODE_FLAG, "requires_proof", namespace_id)

    async def find_proof(self, saga: str, proof_id: str) -> Identity | None:
        """Return the author of the decision that consumed a proof, or None if the proof is unused."""
        return await self._call_function(_DECODE_IDENTITY, "find_proof", saga, proof_id)


def to_identity(who: str | Identity) -> Identity:
    """Treat a plain name as unverified."""
    return Identity(name=who[:10_000]) if isinstance(who, str) else who


def dump_author(who: str | Identity) -> JsonDocument:
    """Return the journal fields `who`, `identity`, `proof` and `policy` of a decision."""
    author = to_identity(who)
    fields: dict[str, JsonValue] = {
        "who": author.name,
        "identity": author.method.value,
        "proof": author.proof.model_dump() if author.proof else None,
        "policy": author.policy,
    }
    return JsonDocument(fields, encrypt=["proof.statement", "proof.signature"])
