"""`RescindPlugin`, which connects all other packages to a Temporal client and its workers."""
