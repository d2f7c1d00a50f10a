"""The tier of both failure matrices, and their Docker engine."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.system.matrix.engine import an_engine

pytestmark = pytest.mark.release


@pytest.fixture(scope="module")
def engine() -> Iterator[tuple[Path | None, str]]:
    """The socket of a Docker engine, or None and the reason."""
    with an_engine() as found:
        yield found
