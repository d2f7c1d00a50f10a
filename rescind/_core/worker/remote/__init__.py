"""Records the steps that another service runs, and calls their compensations and lookups."""
