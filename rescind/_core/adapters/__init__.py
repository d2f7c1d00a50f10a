"""Adapts existing activities into tools: `undoable(charge, undo=refund)`."""
