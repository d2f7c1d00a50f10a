"""Applications that were there before Rescind, with and without it."""
