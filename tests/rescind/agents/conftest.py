"""The scripted model that agents ask."""

import os

import pytest

from tests.rescind.planner.conftest import model, one_model

os.environ["OPENAI_AGENTS_DISABLE_TRACING"] = "1"  # otherwise the SDK uploads traces to OpenAI

pytestmark = pytest.mark.ci

__all__ = ["model", "one_model"]
