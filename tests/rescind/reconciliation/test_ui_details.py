"""What the Web UI shows for a reconciliation."""

import re

import pytest

from rescind._core.protocol._system_workflows import ReconciliationProgress
from rescind._core.reconciliation._ui_details import format_reconciliation_details
from tests.rescind.alerts.test_dispatch import status, step


@pytest.mark.parametrize(("unresolved", "disputed"), [(30, 0), (33, 0), (28, 5), (33, 5)])
def test_every_step_is_listed_or_counted(unresolved, disputed):
    steps = [step(f"charge{number}") for number in range(unresolved + disputed)]
    listing = status(*steps[:unresolved], disputed=steps[unresolved:])
    details = format_reconciliation_details(listing, ReconciliationProgress(), "order/run", "order", {})
    rows = re.findall(r"^\| charge", details, re.MULTILINE)
    others = re.findall(r"^and (\d+) more$", details, re.MULTILINE)
    assert len(rows) + sum(map(int, others)) == unresolved + disputed
