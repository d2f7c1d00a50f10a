"""The query that asks a running workflow whether it still owns a saga."""

OPEN_SAGA_QUERY = "__stack_trace"
"""With the arguments `OPEN_SAGA_MARKER` and a saga ID, the plugin answers this built-in query with a boolean.

A workflow that has forgotten its saga has no query handler of Rescind's, and registering one in every workflow would
change workflows without a saga. Workers of earlier releases reject the arguments.
"""

OPEN_SAGA_MARKER = "rescind-owns-saga"
