"""Snapshots, archives and programs of released versions, and the tests that keep them working."""
