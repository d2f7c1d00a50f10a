"""The workflow side of a saga: deterministic code that schedules activities and performs no I/O."""
