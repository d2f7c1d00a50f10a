"""Keeps Docker's clients from falling back to this machine's engine."""

NO_DOCKER_HOST = "unix:///dev/null/RESCIND_DOCKER_SOCKET-is-not-set"
"""An address that no engine can have. A client's error quotes it, and so names the missing setting."""
