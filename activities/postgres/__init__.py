"""An import path of earlier releases."""

from rescind.tools.postgres import *  # noqa: F403  (re-export)
