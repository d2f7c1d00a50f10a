"""An import path of earlier releases, without names. Import `remember` and `time_left` from `rescind`."""
