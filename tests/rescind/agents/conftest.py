"""The scripted model that agents ask."""

import pytest

from tests.rescind.planner.conftest import model, one_model

__all__ = ["model", "one_model"]

pytest.register_assert_rewrite("tests.rescind.agents.scenarios")
