"""Errors of policies and proofs."""

from rescind._core.contract._errors import RescindError


class PolicyError(RescindError):
    """The operator policy is invalid, or a program that it needs is missing."""


class ProofRejected(RescindError):
    """The author of a decision is not verified, or may not make it. The message is the reason."""


class SigningError(RescindError):
    """A statement could not be signed."""
