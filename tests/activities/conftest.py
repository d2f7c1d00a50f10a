"""The fixtures that these tests share with those of the bundled tools."""

import pytest

from tests.rescind.tools.conftest import impatient_sandbox, sandbox, unconfigured

pytestmark = pytest.mark.ci

__all__ = ["impatient_sandbox", "sandbox", "unconfigured"]
