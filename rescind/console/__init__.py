"""The operator console behind `rescind console`. It needs the extra `web` and has no public API."""
