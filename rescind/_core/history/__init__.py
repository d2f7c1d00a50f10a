"""Lists and undoes committed sagas as a history of changes, for callers such as a chat or an MCP client."""
