"""Import paths of earlier releases."""

from rescind_dev._import_aliases import install_aliases

# Re-exported for `activities`: Temporal's sandbox passes `rescind` through, but not `rescind_dev`.
__all__ = ["ALIASES", "install_aliases"]

ALIASES = {
    "rescind.existing": "rescind.adapters",
    "rescind.records": "rescind.protocol",
    "rescind.reading": "rescind.parsing",
    "rescind.cli._connection": "rescind._operator._connection",  # The example application of 0.4.0.
    "rescind.cli._rescind": "rescind.cli._main",  # The console script of an existing editable install.
}
