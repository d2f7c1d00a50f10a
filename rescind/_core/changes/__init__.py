"""Lists and undoes committed sagas as a history of changes, for callers such as a chat or an MCP client.

A history is a range of saga IDs. IDs that sort by time need no extra index, and a page costs the same however long the
history is. A change is previewed before it is claimed, because a conflict inside an undo alerts an operator.
"""
