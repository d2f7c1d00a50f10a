"""Verifies proofs of either kind against a policy."""

import asyncio
from datetime import datetime

from rescind._core.identity._errors import ProofRejected
from rescind._core.identity._login import LoginVerifier
from rescind._core.identity._policy import Operator, OperatorPolicy
from rescind._core.identity._ssh import SSH_SIGNATURE_PREFIX, require_ssh_keygen, verify_ssh_signature
from rescind._core.identity._statement import Statement, require_fresh
from rescind._core.protocol._operator_input import IdentityMethod, Proof


class ProofVerifier:
    """A worker's policy, with the means to verify proofs. Creating it raises `PolicyError` if they are missing."""

    def __init__(self, policy: OperatorPolicy) -> None:
        self.policy = policy
        self._logins = LoginVerifier(policy) if policy.login else None
        if any(person.keys for person in policy.people.values()):
            require_ssh_keygen()

    async def verify(
        self, proof: Proof, statement: Statement, now: datetime
    ) -> tuple[Operator, IdentityMethod]:
        """Return who made the proof of `statement`, and how. Raise `ProofRejected` unless it is valid at `now`.

        `statement` must be the proof's own, as `parse_matching_statement` returns it. The caller still has to check
        that the proof is unused, and that the operator has permission for the tools.
        """
        require_fresh(statement, now)
        if proof.signature.startswith(SSH_SIGNATURE_PREFIX):
            return await asyncio.to_thread(verify_ssh_signature, self.policy, proof), IdentityMethod.SSH
        if self._logins is None:
            raise ProofRejected("the proof is not an SSH signature, and the operator policy has no login")
        operator = await self._logins.verify(proof.signature, nonce=statement.nonce, now=now)
        return operator, IdentityMethod.LOGIN
