"""The texts by which the modules of `check_saga` recognize its errors and steps."""

INJECTED_PREFIX = "injected by the test"
"""The log filter recognizes injected errors by this prefix."""

UNDO_PREFIX = "undo of "
"""Starts the display name of a step's compensation."""
