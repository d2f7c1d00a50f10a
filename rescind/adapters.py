"""An import path of earlier releases, without names. Import `undoable` and `undoable_remote` from `rescind`."""
