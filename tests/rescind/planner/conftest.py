"""A scripted model."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import pytest

from embedded.scripted_model import Scripted, scripted_model


@pytest.fixture(scope="session")
def one_model() -> Iterator[Scripted]:
    """The scripted model's server."""
    with scripted_model() as model:
        yield model


@pytest.fixture
def model(one_model: Scripted, monkeypatch: pytest.MonkeyPatch) -> Scripted:
    """The model without answers, named by the environment of this process."""
    one_model.answers, one_model.asked, one_model.keys = [], [], []
    for name, value in one_model.environment().items():
        monkeypatch.setenv(name, value)
    return one_model


def make(name: str, *needs: str, tool: str = "toy.make_thing") -> dict[str, Any]:
    """A step as a model writes it."""
    return {"id": name, "tool": tool, "arguments": {"world": "toy", "name": name}, "needs": list(needs)}
