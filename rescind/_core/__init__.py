"""The engine: everything that a worker needs to run and recover sagas. It is private; see ARCHITECTURE.md."""
