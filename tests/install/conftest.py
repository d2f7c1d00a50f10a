"""The wheel that the installation tests share."""

from pathlib import Path

import pytest

from tests.install.environments import build_wheel

pytestmark = pytest.mark.ci


@pytest.fixture(scope="session")
def wheel(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The checkout's wheel, at a path that contains a space."""
    return build_wheel(tmp_path_factory.mktemp("dist") / "my wheels")
