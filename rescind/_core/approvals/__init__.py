"""Approvals: an irreversible step waits for an `approve` or `reject` Update."""
