"""The proof that accompanies an operator's decision, and the identity that a worker derives from it."""

from __future__ import annotations

from enum import StrEnum

from pydantic import Field

from rescind.contract._models import FrozenModel


class Proof(FrozenModel, extra="forbid"):
    """Evidence that a person made one decision.

    Attributes:
        statement: The `text` of the decision's `Statement`.
        signature: An SSH signature of that text, or an OpenID Connect ID token with the statement's `nonce`.
    """

    statement: str = Field(min_length=1, max_length=16_000)
    signature: str = Field(min_length=1, max_length=32_000)


class IdentityMethod(StrEnum):
    """How the name in a decision was established. `WORKFLOW` is an undo that the application's workflow requested."""

    UNVERIFIED = "unverified"
    SSH = "ssh"
    LOGIN = "login"
    WORKFLOW = "workflow"


class AcceptedProof(FrozenModel):
    """A proof in the journal. `id` is the statement's nonce, and `use` identifies the request that consumed it."""

    id: str
    use: str
    statement: str
    signature: str


class Identity(FrozenModel):
    """The author of a decision, as the journal records it. `policy` is the digest of the policy that verified them."""

    name: str
    method: IdentityMethod = IdentityMethod.UNVERIFIED
    proof: AcceptedProof | None = None
    policy: str | None = None
