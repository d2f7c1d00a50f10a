"""Verified identity: a policy names the operators, and each decision carries a proof of who made it."""
