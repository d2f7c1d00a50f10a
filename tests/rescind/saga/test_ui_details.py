"""The step table that the Web UI shows for a saga."""

import pytest

from rescind._core.protocol._report import StepCounts
from rescind._core.protocol._status import SagaStatus
from rescind._core.saga._ui_details import render_step_table


@pytest.mark.parametrize("key", ["", "january"])
@pytest.mark.parametrize("status", [SagaStatus.STALLED, SagaStatus.DONE])
def test_saga_that_stalls_past_its_pivot_names_the_command_to_proceed(key, status):
    lines = render_step_table(status.label, [], StepCounts(), key=key, pivot="pay_out#1", saga="order/run")
    assert any("rescind show order/run" in line for line in lines) == (status is SagaStatus.STALLED)
