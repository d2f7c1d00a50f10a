"""Undo after the fact, `keep`, restores, resets and late starts."""
