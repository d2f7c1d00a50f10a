"""The query that asks a running workflow whether it still owns a saga."""

OPEN_SAGA_QUERY = "__stack_trace"
"""Given the header below, the plugin answers this built-in query with a boolean.

A workflow that has forgotten its saga has no query handler of Rescind's, and registering one in every workflow would
change workflows without a saga. Workers of earlier releases return the stack trace.
"""

OPEN_SAGA_HEADER_PREFIX = "rescind-owns-saga:"
"""Precedes the saga ID in the header's name, which no codec changes. The SDK drops a built-in query's arguments."""
