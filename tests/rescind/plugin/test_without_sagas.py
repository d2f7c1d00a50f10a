"""An application without sagas, on a worker without the plugin and on one with it."""

import uuid
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta
from typing import Any

import pytest
from google.protobuf.json_format import MessageToDict
from temporalio.client import Client, WorkflowFailureError
from temporalio.converter import (
    DataConverter,
    DefaultPayloadConverter,
)
from temporalio.exceptions import ApplicationError
from temporalio.worker import Worker

from rescind import RescindPlugin
from tests.rescind.plugin.shop_without_sagas import Bill, Locate, Shop, bill, price, refuse, where
from tests.rescind.plugin.test_payloads import Shouting

OF_THE_RUN = {
    *("eventTime", "taskId", "identity", "requestId", "historySizeBytes", "sdkMetadata", "workerVersion"),
    *(
        "originalExecutionRunId",
        "firstExecutionRunId",
        "workflowId",
        "taskQueue",
        "stackTrace",
        "scheduledEventId",
    ),
    *(
        "meteringMetadata",
        "deploymentVersion",
        "userMetadata",
        "suggestContinueAsNewReasons",
        "externalPayloadSizeBytes",
    ),
    *("replayTime", "completeTime", "original_schedule_time"),
}
"""What differs between any two runs."""


def plain(value: Any) -> Any:
    """A part of a history without that."""
    if isinstance(value, dict):
        return {name: plain(each) for name, each in value.items() if name not in OF_THE_RUN}
    return [plain(each) for each in value] if isinstance(value, list) else value


async def told(client: Client, flow: Any, args: list[Any], **options: Any) -> tuple[Any, list[Any]]:
    """What the caller sees of a run, and its history."""
    queue = f"beside-{uuid.uuid4()}"
    with ThreadPoolExecutor(4) as threads:
        async with Worker(
            client,
            task_queue=queue,
            workflows=[Shop, Locate],
            activities=[price, bill, where, refuse],
            activity_executor=threads,
        ):
            timeout = timedelta(minutes=2)  # a slow workflow task would add events
            handle = await client.start_workflow(
                flow, args=args, id=queue, task_queue=queue, task_timeout=timeout, **options
            )
            try:
                seen: Any = await handle.result()
            except WorkflowFailureError as failed:
                cause = failed.cause.__cause__
                assert isinstance(cause, ApplicationError)
                seen = [repr(failed.cause), repr(cause), cause.details, cause.type, cause.non_retryable]
    history = await handle.fetch_history()
    local = ("core_local_activity",)
    return seen, [
        plain(MessageToDict(event))
        for event in history.events
        if event.marker_recorded_event_attributes.marker_name not in local
    ]


@pytest.mark.parametrize(
    ("payloads", "flow", "args"),
    [
        (DefaultPayloadConverter, Shop.run, [["chair", "desk", "lamp"]]),
        pytest.param(DefaultPayloadConverter, Shop.run, [["chair"], True], marks=pytest.mark.ci),
        pytest.param(Shouting, Shop.run, [["chair", "desk", "lamp"]], marks=pytest.mark.release),
        pytest.param(Shouting, Locate.run, ["10.0.0.1"], marks=pytest.mark.ci),
    ],
    ids=["goes well", "fails", "a converter of its own", "values that only that reads"],
)
async def test_plugin_does_not_change_application_without_sagas(
    stack_environment: dict[str, str], ledger_dsn: str, payloads: Any, flow: Any, args: list[Any]
) -> None:
    """Its results, errors and histories are the same."""
    converter, address = (
        DataConverter(payload_converter_class=payloads),
        stack_environment["TEMPORAL_ADDRESS"],
    )
    options = {"start_signal": "add", "start_signal_args": ["quickly"]} if flow == Shop.run else {}
    without = await told(await Client.connect(address, data_converter=converter), flow, args, **options)
    plugin = RescindPlugin(ledger=ledger_dsn, sweeping=None)
    beside = await Client.connect(address, data_converter=converter, plugins=[plugin])
    assert await told(beside, flow, args, **options) == without
    assert without[0] in (Bill(37, ["paid", "half", "10.0.0.1", "quickly"]), True) or "Declined" in without[0]
