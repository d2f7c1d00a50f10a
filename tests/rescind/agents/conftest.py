"""The scripted model that agents ask."""

import pytest

from tests.rescind.planner.conftest import model, one_model

pytestmark = pytest.mark.ci

__all__ = ["model", "one_model"]
