"""Approvals: an irreversible step waits for an `approve` or `reject` Update."""

from rescind.approvals._decisions import NOT_APPROVED, Opinion, Verdict, approvals_for, is_denied

__all__ = ["NOT_APPROVED", "Opinion", "Verdict", "approvals_for", "is_denied"]
