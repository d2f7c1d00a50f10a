"""The text that an operator signs. It names one decision, so its signature is useless for any other.

The signer builds a statement, and the worker builds the expected one from the decision that it received. The two may
run different releases, so the fields of `Statement`, their order and the values that each `for_` method hashes are a
wire format: a change makes workers reject the proofs of other releases.
"""

import hashlib
import json
import secrets
from collections.abc import Iterable
from datetime import UTC, datetime, timedelta
from typing import Literal, Self

from pydantic import AwareDatetime, Field, JsonValue, ValidationError

from rescind._core.contract._errors import truncate_and_escape
from rescind._core.contract._models import FrozenModel
from rescind._core.identity._errors import ProofRejected
from rescind._core.protocol._system_workflows import UndoSagaInput

_PROOF_LIFETIME = timedelta(minutes=10)
CLOCK_TOLERANCE = timedelta(minutes=1)


class Statement(FrozenModel, extra="forbid"):
    """One decision, to be signed. Build it with a `for_` method; `saga` is always the ID in the ledger.

    Attributes:
        rescind: The version of this format.
        action: The decision, such as `approve` or `waive`.
        saga: The saga's ledger ID, which starts with the namespace ID.
        step: The step, or None for a decision about the saga or its locks.
        digest: A SHA-256 hash of the note and of what was decided: a request, a result, steps or locks.
        issued_at: A proof is accepted for ten minutes from this time.
        id: A random value. A worker accepts each statement once.
    """

    rescind: Literal[1] = 1
    action: str
    saga: str
    step: str | None = None
    digest: str
    issued_at: AwareDatetime = Field(default_factory=lambda: datetime.now(UTC))
    id: str = Field(default_factory=lambda: secrets.token_urlsafe(16))

    @classmethod
    def for_approval(cls, verdict: str, saga: str, step: str, *, digest: str, note: str | None) -> Self:
        """Describe an `approve` or `reject`. `digest` is the whole digest of the pending request."""
        return cls(action=verdict, saga=saga, step=step, digest=_hash(digest, note))

    @classmethod
    def for_resolution(
        cls, action: str, saga: str, step: str, *, note: str | None, result: JsonValue = None
    ) -> Self:
        """Describe a `resolve`, `waive`, `confirm`, `absent`, `reopen` or `hold`, whose `result` is its seconds."""
        return cls(action=action, saga=saga, step=step, digest=_hash(result, note))

    @classmethod
    def for_undo(cls, saga: str, undo: UndoSagaInput) -> Self:
        """Describe an undo, including the irreversible steps that it leaves in place."""
        return cls(action="undo", saga=saga, digest=_hash(undo.steps, undo.let_stand, undo.why))

    @classmethod
    def for_keep(cls, saga: str, *, note: str) -> Self:
        """Describe stopping the saga and keeping all the effects that it has by then."""
        return cls(action="keep", saga=saga, digest=_hash(note))

    @classmethod
    def for_release(cls, saga: str, paths: Iterable[str], *, note: str) -> Self:
        """Describe the forced release of the saga's locks with these `LockEntry.path` values."""
        return cls(action="release", saga=saga, digest=_hash(sorted(paths), note))

    @property
    def text(self) -> str:
        """The JSON text to sign."""
        return self.model_dump_json()

    @property
    def nonce(self) -> str:
        """The OpenID Connect nonce that binds a login to this statement."""
        return hashlib.sha256(self.text.encode()).hexdigest()


def _hash(*values: object) -> str:
    text = json.dumps(values, sort_keys=True, separators=(",", ":"))  # a payload converter may reorder keys
    return hashlib.sha256(text.encode()).hexdigest()


def parse_matching_statement(text: str, expected: Statement) -> Statement:
    """Parse a proof's statement. Raise `ProofRejected` unless it describes the same decision as `expected`."""
    try:
        signed = Statement.model_validate_json(text)
    except ValidationError:
        raise ProofRejected("the proof's statement is malformed") from None
    if signed.text != text:  # otherwise one statement would have several nonces
        raise ProofRejected("the proof's statement is not in its canonical form")
    for name in ("saga", "action", "step"):
        value = getattr(signed, name)
        if value != getattr(expected, name):
            raise ProofRejected(f"the proof was made for another {name}: {truncate_and_escape(str(value))}")
    if signed.digest != expected.digest:
        raise ProofRejected("the proof was made for another request, result or note")
    return signed


def require_fresh(statement: Statement, now: datetime) -> None:
    """Raise `ProofRejected` unless the statement was issued shortly before `now`."""
    if statement.issued_at - now > CLOCK_TOLERANCE:
        raise ProofRejected("the proof is dated in the future; correct the signer's clock")
    if now - statement.issued_at > _PROOF_LIFETIME:
        raise ProofRejected("the proof has expired; submit the decision again")
