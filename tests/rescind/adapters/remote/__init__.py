"""Steps that other services run."""
