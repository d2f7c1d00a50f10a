"""Existing activities as steps: safe defaults, deploys, context, and differences from plain Temporal."""
