"""Undoes or keeps a saga from outside its workflow, for the sweeper, `rescind undo` and `rescind keep`."""
