"""The release check continues the work of the last release, and the trials that of the earlier ones."""

import pytest

from tests.compat.released.workers import LEDGER_VERSIONS
from tests.support.tiers import get_tier

_LAST_RELEASE = [*LEDGER_VERSIONS][-1]


def pytest_itemcollected(item: pytest.Item) -> None:
    parameters = item.callspec.params if hasattr(item, "callspec") else {}
    if get_tier(item) == "release" and parameters.get("release", _LAST_RELEASE) != _LAST_RELEASE:
        item.add_marker(pytest.mark.trial)
