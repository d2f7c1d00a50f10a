"""The reads of a workflow's status and history."""
