"""The next deadline of a workflow, by its history."""

from datetime import UTC, datetime, timedelta

import pytest
from temporalio.api.history.v1 import HistoryEvent

from rescind._core.worker.runtime._deadlines import find_next_deadline

START = datetime(2027, 1, 1, tzinfo=UTC)
CONTINUED = {
    "workflow_execution_started_event_attributes": {
        "workflow_run_timeout": {"seconds": 90},
        "workflow_execution_expiration_time": START + timedelta(seconds=70),
    }
}


def started(timeout=0, backoff=0):
    options = {
        "workflow_run_timeout": {"seconds": timeout},
        "first_workflow_task_backoff": {"seconds": backoff},
    }
    return {"workflow_execution_started_event_attributes": options}


def timer(seconds):
    return {"timer_started_event_attributes": {"start_to_fire_timeout": {"seconds": seconds}}}


@pytest.mark.parametrize(
    ("events", "seconds"),
    [
        ([started()], None),
        ([started(90)], 90),
        ([started(90, backoff=60), timer(600)], 150),
        ([CONTINUED], 70),
        ([started(600), timer(90), timer(300)], 90),
        ([started(), timer(5), {"timer_fired_event_attributes": {"started_event_id": 2}}], None),
        ([started(90), timer(5), {"timer_canceled_event_attributes": {"started_event_id": 2}}], 90),
    ],
)
async def test_deadline_is_the_earliest_of_the_timeout_and_the_pending_timers(events, seconds):
    async def iterate():
        for number, attributes in enumerate(events, 1):
            yield HistoryEvent(event_id=number, event_time=START, **attributes)

    assert await find_next_deadline(iterate()) == (seconds and START + timedelta(seconds=seconds))
