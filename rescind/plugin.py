"""An import path of earlier releases, without names. Import `RescindPlugin` from `rescind`."""
