"""Finds out what a call did: runs a step's lookup, and settles an unknown outcome."""
