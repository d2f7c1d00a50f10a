"""An import path of earlier releases."""

from rescind.tools.postgres.migration import *  # noqa: F403  (re-export)
