"""What the worker sees of a step's requests, and what follows from that."""
