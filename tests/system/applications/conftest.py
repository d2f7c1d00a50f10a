"""The trial's own servers."""

from collections.abc import Iterator

import pytest

from rescind_dev import settings
from tests.support.stack_fixture import EagerServers


@pytest.fixture(scope="module")
def servers(tmp_path_factory: pytest.TempPathFactory) -> Iterator[dict[str, str]]:
    with EagerServers(tmp_path_factory.mktemp("servers"), ui_port=0) as started:
        yield settings(started.description)
