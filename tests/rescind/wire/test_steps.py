"""A step whose client resends, or whose error follows a write, ends with the right books or an alert."""

import ast
import re
import socket
from contextlib import suppress
from datetime import timedelta
from typing import Any

import boto3
import httpx
import pytest
import redis
import stripe
from botocore.config import Config
from temporalio import activity
from temporalio.exceptions import ApplicationError

from rescind import (
    Applied,
    Create,
    Increment,
    PluginConfigurationError,
    RescindPlugin,
    get_saga_report,
    idempotency_key,
    undoable,
)
from rescind._core.adapters._declines import classify_call_error
from rescind.evidence import NOTHING, Refused, aws, http
from rescind.evidence import stripe as stripe_errors
from tests.rescind.adapters.steps.app import App, call, get_outcome, in_saga
from tests.rescind.alerts.pager import Pager
from tests.rescind.sagas import eventually
from tests.rescind.wire.servers import LOST, Api

WEB = httpx.Client(trust_env=False)


class Declined(Exception):
    """The provider has answered with a 4xx, or so the step believes."""


class Shop:
    """Declares one step, and runs sagas with it."""

    def __init__(self, app: App, api: Api) -> None:
        self.app, self.api, self.pager = app, api, Pager()
        self.orders = []

    def list_alerts(self) -> list[Any]:
        return [alert for order in self.orders for alert in self.pager.list_about(order)]

    def post(self, path: str, body: str = "") -> None:
        WEB.post(self.api.url + path, content=body).raise_for_status()

    def connect_to_sqs(self) -> Any:
        keys = {"aws_access_key_id": "x", "aws_secret_access_key": "x"}
        config = Config(proxies={}, region_name="us-east-1")
        return boto3.client("sqs", endpoint_url=self.api.url, config=config, **keys)

    def find(self) -> str | None:
        return "ticket" if idempotency_key() in self.api.writes["/tickets"] else None

    def declare(self, do: Any, undo: Any = None, **options: Any) -> Any:
        name = f"step_{self.app.queue[:8]}"  # all sagas of a step share some notices
        self.step = activity.defn(name=name)(lambda: do())  # noqa: PLW0108  (a new function for each definition)
        stated = {"writes": Create(), "idempotent": False, "max_provider_delay": timedelta(0)}
        return undoable(self.step, undo=undo or self.api.writes.clear, **stated | options)

    async def run(self, *, fail: bool = False, alerts: int = 0, **plugin: Any) -> tuple[Any, Any]:
        """Return the workflow's failure type and its report, once this many alerts have arrived in all."""
        async with self.app.serve(self.step, operations=True, alerts=[self.pager], cache=100, **plugin):
            handle = await self.app.start(in_saga(lambda: call(self.step), fail=fail))
            self.orders.append(handle)
            outcome = await get_outcome(handle)
            await eventually(lambda: len(self.list_alerts()) >= alerts)
            return outcome, await get_saga_report(handle)


@pytest.fixture
def shop(app: App, api: Api) -> Shop:
    return Shop(app, api)


@pytest.mark.parametrize("fail", [True, False])
async def test_message_that_boto3_resends_is_reported_as_a_possible_duplicate(shop: Shop, fail):
    shop.api.script["/"], sqs = [LOST], shop.connect_to_sqs()
    shop.declare(lambda: sqs.send_message(QueueUrl="payouts", MessageBody="ada")["MessageId"], lambda: None)
    _, report = await shop.run(fail=fail, alerts=1)
    [alert] = shop.list_alerts()
    assert (len(shop.api.writes["/"]), alert.severity) == (2, "high")
    assert f"POST {shop.api.host} at test_steps.py:" in alert.text
    assert report.beside[0] in alert.text


async def test_increment_that_redis_resends_in_an_undo_alerts_and_is_not_clean(shop: Shop, counters):
    with redis.Redis("127.0.0.1", counters.port, protocol=2) as client:

        def credit() -> None:
            counters.losses = 1
            client.incrby("ada", 30)

        shop.declare(lambda: client.incrby("ada", -30), credit, writes=Increment())
        _, report = await shop.run(fail=True, alerts=1)
    assert (counters.totals["ada"], shop.list_alerts()[0].severity) == (30, "high")
    assert "INCRBY" in report.steps[0].restoration.detail


async def test_returned_error_after_a_504_is_settled_by_the_lookup(shop: Shop):
    def file_ticket() -> str:
        try:
            shop.post("/tickets", idempotency_key())
        except httpx.HTTPError as error:
            return f"Error: {type(error).__name__}"
        return "ticket"

    shop.api.script["/tickets"] = [504]
    shop.declare(
        file_ticket, writes=Create(lookup=shop.find), failed_if=lambda result: result.startswith("Error")
    )
    outcome, report = await shop.run()
    assert (outcome, len(shop.api.writes["/tickets"]), report.steps[0].recovered_by_lookup) == (
        "ticket",
        1,
        True,
    )


async def test_rate_limit_after_the_main_write_does_not_repeat_that_write(shop: Shop):
    def bill() -> str:
        shop.post("/tickets", idempotency_key())
        shop.post("/send")
        return "ticket"

    def find() -> Applied[str] | None:
        is_found = idempotency_key() in shop.api.writes["/tickets"]
        return Applied(result="ticket", partial=not shop.api.writes["/send"]) if is_found else None

    shop.api.script["/send"], undone = [429], []
    undo = lambda: undone.append(shop.api.writes["/tickets"].pop())  # noqa: E731  (one line)
    shop.declare(bill, undo, writes=Create(lookup=find), classify_error=http.proves)
    await shop.run()
    assert (shop.api.writes["/tickets"], len(undone)) == ([], 1)


async def test_repeat_that_is_refused_does_not_adopt_the_half_of_a_rate_limited_call(shop: Shop):
    def bill() -> str:
        if shop.find():
            raise ApplicationError("this key was already used", non_retryable=True)
        shop.post("/tickets", idempotency_key())
        shop.post("/send")
        return "ticket"

    def undo() -> None:
        shop.api.writes["/tickets"].pop()

    shop.api.script["/send"] = [429]
    shop.declare(bill, undo, writes=Create(lookup=shop.find), idempotent=True, classify_error=http.proves)
    outcome, report = await shop.run()
    assert (outcome, shop.api.writes["/tickets"], report.is_fully_undone) == ("ActivityError", [], True)


async def test_step_in_doubt_also_reports_that_its_client_has_resent_the_write(shop: Shop):
    def send() -> None:
        with suppress(httpx.HTTPStatusError):
            shop.post("/tickets")
        shop.post("/tickets")

    shop.api.script["/tickets"] = [504, 504]
    shop.declare(send)
    outcome, _ = await shop.run(alerts=2)
    assert outcome == "UndoIncomplete"
    assert any(alert.group_key.startswith("resent-request") for alert in shop.list_alerts())


async def test_decline_after_another_write_is_listed_until_the_printed_remedy_is_pasted(shop: Shop):
    def charge() -> None:
        shop.post("/s3cret/session")
        try:
            shop.post("/charges")
        except httpx.HTTPStatusError:
            raise Declined from None

    shop.api.script["/charges"] = [422, 422]
    shop.declare(charge, rejected=[Declined])
    outcome, report = await shop.run(alerts=1)
    [alert] = shop.list_alerts()
    assert (outcome, alert.severity, report.is_fully_undone, len(report.beside)) == (
        "ActivityError",
        "low",
        False,
        1,
    )
    assert "s3cret" not in alert.text + report.model_dump_json()

    remedy = ast.literal_eval(re.search(r"ignored_requests=(\[.*?\])", alert.text)[1])
    outcome, report = await shop.run(ignored_requests=remedy)
    assert (outcome, report.is_fully_undone) == ("ActivityError", True)


@pytest.mark.ci
async def test_authors_own_refusal_is_believed(shop: Shop):
    def void_lost_payment() -> None:
        WEB.post(f"{shop.api.url}/payments")
        raise Refused("the payment was voided by its reference")

    shop.api.script["/payments"] = [504]
    shop.declare(void_lost_payment)
    assert (await shop.run())[1].is_fully_undone


def test_listing_does_not_cover_an_error_that_follows_a_resend(shop: Shop):
    sqs = shop.connect_to_sqs()
    tool = shop.declare(
        lambda: None, classify_error=aws.proves, rejected=[sqs.exceptions.QueueNameExists, Declined]
    )

    def classify(*script: Any) -> bool:
        shop.api.script["/"] = [*script]
        with pytest.raises(sqs.exceptions.ClientError) as caught:
            sqs.create_queue(QueueName="payouts")
        caught.value.__class__ = sqs.exceptions.QueueNameExists
        return classify_call_error(tool, caught.value).nothing_happened

    assert (classify(400), classify(LOST, 400)) == (True, False)


@pytest.mark.parametrize(("retries", "is_proof"), [(0, True), (1, False)])
def test_refused_connection_of_stripes_default_client_proves_that_nothing_was_sent(
    retries, is_proof, monkeypatch
):
    monkeypatch.setenv("NO_PROXY", "*")
    monkeypatch.setattr(stripe.HTTPClient, "INITIAL_DELAY", 0)
    with socket.socket() as closed, pytest.raises(stripe.APIConnectionError) as caught:  # noqa: PT012  (the port must stay closed)
        closed.bind(("127.0.0.1", 0))
        addresses = {"api": f"http://127.0.0.1:{closed.getsockname()[1]}"}
        stripe.StripeClient(
            "sk_test_1", base_addresses=addresses, max_network_retries=retries
        ).v1.customers.create()
    assert (stripe_errors.proves(caught.value) == NOTHING) is is_proof


@pytest.mark.parametrize("ignored", ["POST shop/login", ["/login"], ["POST https://shop/login"], [None]])
def test_entry_that_could_match_no_request_is_refused(ignored):
    with pytest.raises(PluginConfigurationError, match="ignored_requests"):
        RescindPlugin(ignored_requests=ignored)
