"""The example application in the test's process."""

import pytest

from tests.support.commands import long_deadlines
from tests.workflows.conftest import business, client, sandbox

__all__ = ["business", "client", "long_deadlines", "sandbox"]

pytestmark = pytest.mark.ci
