"""An import path of earlier releases, without names. Import the reports and states from `rescind`."""
