"""The tier of the field trial, and its timings."""

from collections.abc import Iterator
from dataclasses import asdict

import pytest

from rescind._core._timings import TIMINGS, Timings

pytestmark = pytest.mark.release


@pytest.fixture(scope="module", autouse=True)
def real_timings() -> Iterator[None]:
    """Restore the waits that other tests shorten, above all the default provider delay."""
    with pytest.MonkeyPatch.context() as patch:
        for name, value in asdict(Timings()).items():
            patch.setattr(TIMINGS, name, value)
        yield
