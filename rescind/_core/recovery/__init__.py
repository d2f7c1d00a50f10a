"""Undoes sagas whose workflow has closed: undo after completion, and the sweeper."""
