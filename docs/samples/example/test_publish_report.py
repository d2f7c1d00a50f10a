"""The fault test of the workflow `PublishReport`. Save it beside `worker.py`, and run it with pytest."""

from uuid import uuid4

import pytest
from moto.server import ThreadedMotoServer

from activities.reports import delete_report, s3, upload_report
from rescind import RescindPlugin
from workflows.publish_report import PublishReport, Report


@pytest.fixture(autouse=True)
def fake_s3(monkeypatch):
    server = ThreadedMotoServer("127.0.0.1", port=0)
    server.start()
    monkeypatch.setenv("AWS_ENDPOINT_URL_S3", f"http://127.0.0.1:{server.get_host_and_port()[1]}")
    monkeypatch.setenv("AWS_ACCESS_KEY_ID", "test")
    monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", "test")
    monkeypatch.setenv("AWS_DEFAULT_REGION", "us-east-1")
    s3.cache_clear()
    yield
    server.stop()


def new_report() -> Report:  # the input of one run, with buckets of its own
    buckets = [uuid4().hex, uuid4().hex]
    for bucket in buckets:
        s3().create_bucket(Bucket=bucket)
    return Report("Sales are up.", buckets)


def count_objects(report: Report) -> list[int]:  # the external state of that run
    return [s3().list_objects_v2(Bucket=bucket)["KeyCount"] for bucket in report.buckets]


async def test_report_is_published_or_rolled_back(rescind_check_saga, rescind_test_ledger) -> None:
    plugin = RescindPlugin(ledger=rescind_test_ledger, sweeping=None)
    check = await rescind_check_saga(
        PublishReport, new_report, count_objects, activities=[upload_report, delete_report], plugins=[plugin]
    )
    check.require()
