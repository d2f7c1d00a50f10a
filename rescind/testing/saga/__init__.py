"""Fault injection for unmodified workflows: fail each step in turn and compare the external state."""
