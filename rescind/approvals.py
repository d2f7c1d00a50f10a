"""Approvals: an irreversible step waits for an `approve` or `reject` Update."""

from rescind._core.approvals._decisions import (
    NOT_APPROVED,
    ApprovalDecision,
    Verdict,
    approvals_for,
    is_denied,
)

# Names of earlier releases.
Opinion = ApprovalDecision

__all__ = ["NOT_APPROVED", "ApprovalDecision", "Opinion", "Verdict", "approvals_for", "is_denied"]
