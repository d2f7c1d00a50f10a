"""The runs of `check_saga` that undo after a retry, overlap two sagas and question lookups, in the fast tier."""
