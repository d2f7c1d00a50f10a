"""The tier and the fixtures of the tests of starter.py and worker.py."""

import pytest

from tests.support.commands import long_deadlines, no_wait_for_worker

__all__ = ["long_deadlines", "no_wait_for_worker"]

pytestmark = pytest.mark.ci
