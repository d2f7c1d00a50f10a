"""A synchronous tool's client retries by itself, and the lookup decides exactly if it did."""

from uuid import uuid4

import boto3
import pytest
import stripe
from temporalio import activity, workflow
from temporalio.client import WorkflowFailureError
from temporalio.exceptions import ApplicationError
from temporalio.worker import Worker

from rescind import Absent, Applied, Call, Receipt, Request, Restoration, Result, Saga, Tool, Unknown
from rescind.evidence import aws
from rescind.evidence import stripe as stripe_evidence
from tests.docs.errors.sockets import http
from tests.rescind.evidence.scripted import LOST, serving

RELEASED: list[str] = []


class Reserve(Request):
    """The client library to use, and its provider."""

    library: str
    url: str


@activity.defn(no_thread_cancel_exception=True)
def reserve(call: Call[Reserve]) -> Result:
    if call.request.library == "stripe":
        client = stripe.StripeClient(
            "sk_test_x", base_addresses={"api": call.request.url}, max_network_retries=2
        )
        client.v1.customers.delete("cus_1")
    else:
        session = boto3.session.Session("key", "secret", region_name="us-east-1")
        session.client("dynamodb", endpoint_url=call.request.url).put_item(TableName="seats", Item={})
    return Result()


@activity.defn
async def release(receipt: Receipt[Reserve, Result]) -> Restoration:
    RELEASED.append(receipt.call.request.url)
    return Restoration.exact()


@activity.defn
async def find(call: Call[Reserve]) -> Applied[Result] | Absent | Unknown:
    return Absent() if call.request.url in RELEASED else Applied(result=Result())


RESERVE = Tool(
    name="seats.reserve",
    description="Reserve a seat.",
    forward=reserve,
    compensate=release,
    lookup=find,
    is_reversible=True,
    classify_error=lambda error: aws.proves(error) or stripe_evidence.proves(error),
)


@workflow.defn(sandboxed=False)
class ReserveAndFail:
    """Fails after its step."""

    @workflow.run
    async def run(self, library: str, url: str) -> None:
        async with Saga() as saga:
            await saga.step(RESERVE, Reserve(library=library, url=url))
            raise ApplicationError("a later step failed", non_retryable=True)


@pytest.mark.ci
async def test_rejection_after_a_lost_response_is_undone_and_a_plain_one_is_not(connect_app, monkeypatch):
    monkeypatch.setenv("no_proxy", "127.0.0.1")
    rejections = {
        "boto3": http(400, '{"__type": "ConditionalCheckFailedException"}'),
        "stripe": http(404, '{"error": {"type": "invalid_request_error"}}', Request_Id="req_1"),
    }
    client, queue = await connect_app([RESERVE]), uuid4().hex
    async with Worker(client, task_queue=queue, workflows=[ReserveAndFail]):
        for library, rejection in rejections.items():
            for lost in ([], [LOST]):
                RELEASED.clear()
                with serving(*lost, rejection) as url, pytest.raises(WorkflowFailureError):
                    await client.execute_workflow(
                        ReserveAndFail.run, args=[library, url], id=uuid4().hex, task_queue=queue
                    )
                assert RELEASED.count(url) == len(lost), library
