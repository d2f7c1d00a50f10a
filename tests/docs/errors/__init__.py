"""Produces each error listed in docs/errors.md with the real client library."""
