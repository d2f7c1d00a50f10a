"""`check_saga` distinguishes four implementations of one order, whose last step is an irreversible email."""

import importlib
from collections.abc import Iterator
from pathlib import Path

import pytest

from rescind._core.adapters._undoable import UNDOABLE_ACTIVITIES
from rescind.ledger import install
from rescind.testing import Fault, RunVerdict, SagaCheck, own_database
from tests.rescind.testing.orders import with_lines
from tests.rescind.testing.orders.compare import SAGAS, tried

ALL_EFFECTS = {"stock", "payment", "courier", "mail"}


@pytest.fixture
def isolated_declarations() -> Iterator[None]:
    """Hide other tests' `undoable` declarations, which may use the same activity names."""
    others = dict(UNDOABLE_ACTIVITIES)
    UNDOABLE_ACTIVITIES.clear()
    importlib.reload(with_lines)
    yield
    UNDOABLE_ACTIVITIES.clear()
    UNDOABLE_ACTIVITIES.update(others)


def find_leftovers(report: SagaCheck) -> dict[Fault, set[str]]:
    leftovers: dict[Fault, set[str]] = {}
    for point in report.points:
        if point.found not in (RunVerdict.DONE, RunVerdict.CLEAN):
            leftovers.setdefault(point.fault, set()).update(left.what for left in point.left)
    return leftovers


@pytest.mark.trial
@pytest.mark.usefixtures("isolated_declarations")
async def test_check_saga_finds_unreported_effects_in_three_of_four_order_sagas(
    tmp_path: Path, stack_environment: dict[str, str], monkeypatch: pytest.MonkeyPatch
) -> None:
    """The hand-written sagas leave effects unreported. With Rescind, only an undeclared email does."""
    monkeypatch.setenv("VENDOR", str(tmp_path / "vendor.sqlite"))
    with own_database() as dsn:
        install(dsn)
        reports = [await tried(name, dsn, stack_environment["TEMPORAL_ADDRESS"]) for name in SAGAS]
    assert [(len(report.wrong), len(report.points)) for report in reports] == [
        (10, 34),
        (6, 34),
        (4, 35),
        (0, 35),
    ]
    assert {left.what for point in reports[2].wrong for left in point.left} == {"mail"}
    simple, careful, with_undoable, with_tools = map(find_leftovers, reports)
    assert careful == {Fault.LOST: {"courier", "mail"}, Fault.TERMINATED: ALL_EFFECTS}
    assert simple == careful | {Fault.CANCELLED: ALL_EFFECTS}
    assert with_tools == {Fault.CANCELLED: {"mail"}, Fault.TERMINATED: {"mail"}, Fault.REGRETTED: {"mail"}}
    assert with_undoable == with_tools | {Fault.LOST: {"courier", "mail"}}
