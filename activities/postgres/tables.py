"""An import path of earlier releases."""

from rescind.tools.postgres.tables import *  # noqa: F403  (re-export)
