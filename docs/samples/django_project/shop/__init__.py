"""A shop that sells items from its stock."""
