"""The example application in the test's process."""

from datetime import timedelta

import pytest

from activities.catalogue import TOOLS
from rescind.tools.ec2 import LAUNCH_INSTANCE
from tests.support.app import define_client
from tests.support.commands import long_deadlines
from tests.workflows.conftest import business, sandbox

__all__ = ["business", "long_deadlines", "sandbox"]

pytestmark = pytest.mark.ci

# A rollback waits out the stated delay, which is five minutes for the real EC2.
_QUICK_LAUNCH = LAUNCH_INSTANCE.model_copy(update={"late_for": timedelta(seconds=1)})
client = define_client(
    [_QUICK_LAUNCH if tool.name == _QUICK_LAUNCH.name else tool for tool in TOOLS], strict_sandbox=True
)
