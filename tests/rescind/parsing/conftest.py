"""The earliest tier of the tests in this folder."""

import pytest

pytestmark = pytest.mark.ci
