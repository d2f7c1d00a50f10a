"""The tier of the tests in this folder."""

import pytest

pytestmark = pytest.mark.release
