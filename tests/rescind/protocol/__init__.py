"""The saga: its steps, its end, its unwinding."""
