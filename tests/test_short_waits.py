"""The `short_waits` fixture reaches the test's own process and forked programs, and no other test."""

import sys
from pathlib import Path

import pytest

from rescind._core._timings import TIMINGS, Timings
from tests import forked
from tests.support.short_waits import SHORT_WAITS


@pytest.mark.skipif(sys.platform != "linux", reason="programs are forked only on Linux")
@pytest.mark.parametrize("is_short", [True, False])
def test_forked_program_has_the_waits_of_its_test(
    request: pytest.FixtureRequest, tmp_path: Path, is_short: bool
) -> None:
    if is_short:
        request.getfixturevalue("short_waits")
    program = tmp_path / "program.py"
    program.write_text("from rescind._core._timings import TIMINGS; print(TIMINGS)")
    expected = Timings(**SHORT_WAITS) if is_short else Timings()
    assert (TIMINGS, forked.run([str(program)], {}).out) == (expected, f"{expected}\n")
