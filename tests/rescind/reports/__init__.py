"""What became of a saga, and what it waits for."""
