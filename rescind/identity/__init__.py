"""Verified identity: a policy names the operators, and each decision carries a proof of who made it."""

from rescind.identity._errors import PolicyError, ProofRejected, SigningError
from rescind.identity._login import LoginVerifier
from rescind.identity._policy import Operator, OperatorPolicy
from rescind.identity._ssh import sign_statement
from rescind.identity._statement import Statement
from rescind.protocol._operator_input import Proof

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
