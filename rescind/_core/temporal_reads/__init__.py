"""Reads Temporal's API: a workflow's status, its history and the workers of a queue. It decides nothing."""
