"""Monitoring and retention, with real workers."""
