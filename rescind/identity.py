"""Verified identity: a policy names the operators, and each decision carries a proof of who made it."""

from rescind._core.identity._errors import PolicyError, ProofRejected, SigningError
from rescind._core.identity._login import LoginVerifier
from rescind._core.identity._policy import Operator, OperatorPolicy
from rescind._core.identity._ssh import sign_statement
from rescind._core.identity._statement import Statement
from rescind._core.protocol._operator_input import Proof

__all__ = [
    "LoginVerifier",
    "Operator",
    "OperatorPolicy",
    "PolicyError",
    "Proof",
    "ProofRejected",
    "SigningError",
    "Statement",
    "sign_statement",
]
