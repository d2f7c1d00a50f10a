"""Runs the example sagas against local services, injects failures and verifies each rollback."""
