"""Nobody is paid twice or refunded past a pivot, and only a saga that cannot finish by itself pages an operator."""

import asyncio
import uuid
from collections import Counter
from collections.abc import AsyncIterator

import pytest
from temporalio.client import Client

from rescind.ledger import install
from tests.rescind.namespaces import client_with_sweeper, new_namespace
from tests.support.databases import create_database
from tests.system.applications.pivots.deployment import Deployment, HoldingProvider, Story
from tests.system.harness import ignore_closed_workflow

pytestmark = [pytest.mark.release, pytest.mark.timeout(900)]

COMPLETED = ("COMPLETED", None)
RESET_POINTS = ["FirstWorkflowTask", "LastWorkflowTask"]

BILLED, CHARGED = Counter(invoices=1, charges=1, grants=1), Counter(invoices=1, charges=1)
YEAR = dict.fromkeys(range(1, 13), BILLED)

PAID, PAID_WITHOUT_STATEMENT = Counter(debits=1, payouts=1, statements=1), Counter(debits=1, payouts=1)
RESTORED = Counter(debits=1, credits=1)

ORDERED = Counter(reservations=1, payments=1)
SHIPPED = ORDERED + Counter(shipments=1, receipts=1)
RELEASED = ORDERED + Counter(releases=1)
REFUNDED = RELEASED + Counter(refunds=1)


@pytest.fixture(scope="module")
async def deployment(servers, tmp_path_factory) -> AsyncIterator[Deployment]:
    address, dsn = servers["TEMPORAL_ADDRESS"], create_database(servers)[0]
    client = await Client.connect(address, namespace=await new_namespace(address, "pivots"))
    install(dsn)
    folder = tmp_path_factory.mktemp("pivots")
    async with HoldingProvider() as provider, Deployment(client, dsn, provider, folder) as started:
        await started.replace_worker()
        async with client_with_sweeper(client):
            yield started


@pytest.fixture
async def story(deployment: Deployment) -> AsyncIterator[Story]:
    story = Story(deployment, f"story-{uuid.uuid4().hex[:8]}")
    yield story
    story.provider.holds.clear()
    books = [
        f"{order}: {[name for name in each for _ in each[name]]}"
        for order, each in story.provider.books.items()
        if story.name in order
    ]
    print(*books, *(each["text"] for each in story.alerts), sep="\n")  # noqa: T201 - shown on failure
    with ignore_closed_workflow():
        await story.handle.terminate()


def assert_books(story: Story, expected: dict[int, Counter[str]]) -> None:
    assert {item: story.count(item) for item in expected} == expected


@pytest.mark.trial
async def test_subscription_survives_a_declined_card_and_killed_workers(story: Story) -> None:
    story.decline("charges", 3)
    story.hold("charges", 5)
    await story.start("Subscription", 1, False)
    async with story.during_holds():
        story.hold("grants", 8)
        await story.deployment.replace_worker()
    async with story.during_holds():
        await story.deployment.replace_worker()
    assert await story.wait_for_end() == COMPLETED
    assert await story.list_paged() == set()
    assert_books(story, YEAR | {3: Counter(invoices=1, voids=1)})


@pytest.mark.trial
@pytest.mark.parametrize("verbs", [{1: "keep", 6: "undo"}, {1: "undo", 6: "keep"}], ids=["keep", "undo"])
async def test_subscription_bills_nothing_until_its_unfinished_period_is_ended(
    story: Story, verbs: dict[int, str]
) -> None:
    for period in verbs:
        story.decline("grants", period)
    await story.start("Subscription", 1, False)
    for period, verb in verbs.items():
        advice, delays = await story.wait_for_advice("reject"), story.count()["delays"]
        await story.execute(advice["reject"])
        await story.wait_until(lambda delays=delays: story.count()["delays"] >= delays + 2)
        assert "resume" not in await story.wait_for_advice(verb)
        assert_books(story, {period: CHARGED, period + 1: Counter()})
        await story.follow(verb)
    assert await story.wait_for_end() == COMPLETED
    assert len(await story.list_paged()) == 2
    ended = {"keep": CHARGED, "undo": CHARGED + Counter(refunds=1, voids=1)}
    assert_books(story, YEAR | {period: ended[verb] for period, verb in verbs.items()})


@pytest.mark.trial
async def test_subscription_continues_after_a_termination_and_the_advised_reset(story: Story) -> None:
    story.hold("charges", 7)
    await story.start("Subscription", 1, False)
    async with story.during_holds():
        await story.terminate()
    await story.follow("resume")
    assert await story.wait_for_end() == COMPLETED
    assert len(await story.list_paged()) == 1
    assert_books(story, YEAR)


@pytest.mark.trial
async def test_subscription_is_reset_during_its_charges(story: Story) -> None:
    story.hold("charges", 4)
    await story.start("Subscription", 1, False)
    async with story.during_holds():
        story.hold("charges", 9)
        await story.reset("FirstWorkflowTask")
    async with story.during_holds():
        await story.reset("LastWorkflowTask")
    assert await story.wait_for_end() == COMPLETED
    assert await story.list_paged() == set()
    assert_books(story, YEAR)


@pytest.mark.trial
@pytest.mark.parametrize("has_keys", [False, True])
async def test_reset_of_an_earlier_run_bills_the_later_periods_again_unless_they_have_keys(
    story: Story, has_keys: bool
) -> None:
    """A known limit, which the report explains: without a key, nothing says that a new run repeats a period."""
    first = await story.start("Subscription", 10, has_keys)
    assert await story.wait_for_end() == COMPLETED
    await story.reset("FirstWorkflowTask", first.result_run_id)
    assert await story.wait_for_end() == COMPLETED
    assert await story.list_paged() == set()
    assert_books(story, {10: BILLED} | dict.fromkeys((11, 12), BILLED if has_keys else BILLED + BILLED))


@pytest.mark.trial
async def test_payout_run_of_fifty_outlasts_failed_sellers_a_killed_worker_and_a_restart(
    story: Story,
) -> None:
    declined, failed = (3, 27, 48), (kept := 5, undone := 20, approved := 41)
    for without_account, without_mailbox in zip(declined, failed, strict=True):
        story.decline("payouts", without_account)
        story.decline("statements", without_mailbox)
    story.hold("payouts", 25)
    await story.start("PayoutRun", 50)
    async with story.during_holds():
        await story.deployment.replace_worker()
    books = dict.fromkeys(range(50), PAID) | dict.fromkeys(declined, RESTORED)
    books |= dict.fromkeys(failed, PAID_WITHOUT_STATEMENT)
    await story.wait_until(lambda: all(story.count(seller) >= books[seller] for seller in books))

    await story.execute(f"rescind keep {story.name}~{approved} --note early", code=2)
    await story.execute(f"rescind undo {story.name}~{approved} --yes", code=2)
    for seller in (kept, undone):
        await story.follow("reject", seller)
        assert "resume" not in await story.wait_for_advice("keep", seller)
    assert_books(story, books)
    await story.follow("keep", kept)
    undo = (await story.wait_for_advice("undo", undone))["undo"]
    await story.execute(undo, code=2)  # the payout has no compensation
    await story.execute(f"{undo} --leave pay_seller", code=3)
    advice = await story.wait_for_advice("approve", approved)
    story.provider.closed.clear()
    await story.execute(advice["approve"])
    outcomes = dict.fromkeys(declined, "declined") | {kept: "unfinished", undone: "unfinished"}
    assert await story.wait_for_end() == ("COMPLETED", [outcomes.get(seller, "paid") for seller in books])
    books |= {approved: PAID, undone: PAID_WITHOUT_STATEMENT + Counter(credits=1)}
    assert_books(story, books)

    await story.start("PayoutRun", 50)
    assert await story.wait_for_end() == (
        "COMPLETED",
        ["paid" if each in declined else "skipped" for each in books],
    )
    assert await story.list_paged() == set(map(str, failed))
    assert_books(story, books | dict.fromkeys(declined, RESTORED + PAID))


async def start_staggered_payouts(story: Story) -> None:
    """Start six sellers, of whom two each stop at their debit, their payout and their statement."""
    for seller, collection in enumerate(["debits", "payouts", "statements"] * 2):
        story.hold(collection, seller)
    await story.start("PayoutRun", 6)


@pytest.mark.trial
async def test_payout_run_that_is_terminated_and_restarted_pays_only_the_unpaid(story: Story) -> None:
    await start_staggered_payouts(story)
    async with story.during_holds():
        await story.terminate()
    paid = {1: PAID_WITHOUT_STATEMENT, 2: PAID, 4: PAID_WITHOUT_STATEMENT, 5: PAID}
    advice = [await story.wait_for_advice("keep", seller) for seller in paid]
    assert not any("resume" in each for each in advice)
    await story.start("PayoutRun", 6)
    await story.wait_until(lambda: story.count(0)["credits"] and story.count(3)["credits"])
    assert_books(story, paid | {0: RESTORED, 3: RESTORED})
    await asyncio.gather(*(story.execute(each["keep"]) for each in advice))
    assert await story.wait_for_end() == ("COMPLETED", ["paid", "skipped", "skipped"] * 2)
    assert await story.list_paged() == set(map(str, paid))
    assert_books(story, paid | {0: RESTORED + PAID, 3: RESTORED + PAID})


@pytest.mark.trial
@pytest.mark.parametrize("point", RESET_POINTS)
async def test_payout_run_is_reset_halfway_and_after_its_end(story: Story, point: str) -> None:
    await start_staggered_payouts(story)
    async with story.during_holds():
        await story.reset(point)
    assert await story.wait_for_end() == ("COMPLETED", ["paid"] * 6)
    await story.reset(point)
    assert await story.wait_for_end() == ("COMPLETED", ["paid"] * 6)
    assert await story.list_paged() == set()
    assert_books(story, dict.fromkeys(range(6), PAID))


async def change_payment(story: Story, state: str) -> None:
    await story.wait_until(lambda: story.count()["payments"])
    story.provider.books[story.name]["payments"][0]["state"] = state


async def send_webhooks(story: Story, *states: str) -> None:
    for state in states:
        await change_payment(story, state)
        await story.handle.signal("payment_changed", state)


@pytest.mark.one_case
@pytest.mark.parametrize("cause", ["customer", "payment", "carrier", "termination"])
async def test_webhook_order_that_ends_before_shipping_is_refunded_without_a_page(
    story: Story, cause: str
) -> None:
    if cause == "carrier":
        story.decline("shipments")
    await story.start("WebhookOrder")
    await send_webhooks(story, {"payment": "declined", "carrier": "paid"}.get(cause, "failed"))
    if cause == "customer":
        await story.handle.signal("cancel_order")
    elif cause == "termination":
        await story.terminate()
    await story.wait_until(lambda: story.count()["releases"])
    assert (await story.wait_for_end())[0] not in ("COMPLETED", "RUNNING", "UndoIncomplete")
    assert (await story.list_paged(), story.count()) == (set(), REFUNDED)


@pytest.mark.trial
async def test_webhook_order_finishes_if_its_customer_cancels_after_shipping(story: Story) -> None:
    story.hold("shipments")
    await story.start("WebhookOrder")
    await send_webhooks(story, "failed", "paid", "paid", "failed")
    async with story.during_holds():
        await story.handle.signal("cancel_order")
        await story.deployment.replace_worker()
    assert await story.wait_for_end() == COMPLETED
    assert (await story.list_paged(), story.count()) == (set(), SHIPPED)


async def start_shipping(story: Story) -> None:
    story.hold("shipments")
    await story.start("WebhookOrder")
    await send_webhooks(story, "paid")


@pytest.mark.trial
async def test_webhook_order_whose_workflow_is_cancelled_after_shipping_finishes_by_the_advised_reset(
    story: Story,
) -> None:
    await start_shipping(story)
    async with story.during_holds():
        await story.handle.cancel()
    await story.follow("resume")
    assert await story.wait_for_end() == COMPLETED
    assert (await story.list_paged(), story.count()) == ({"order"}, SHIPPED)


@pytest.mark.trial
async def test_webhook_order_finishes_by_its_alert_after_a_late_cancellation_and_a_termination(
    story: Story,
) -> None:
    """A reset delivers the customer's signal again, so it may be advised only if that still comes too late."""
    await start_shipping(story)
    async with story.during_holds():
        await story.handle.signal("cancel_order")
        await story.terminate()
    can_resume = "resume" in await story.wait_for_advice("keep")
    await story.follow("resume" if can_resume else "keep")
    assert (await story.wait_for_end())[0] == ("COMPLETED" if can_resume else "TERMINATED")
    assert await story.list_paged() == {"order"}
    assert story.count() == (SHIPPED if can_resume else ORDERED + Counter(shipments=1))


@pytest.mark.trial
async def test_webhook_order_is_not_refunded_if_a_reset_moves_the_cancellation_before_shipping(
    story: Story,
) -> None:
    await start_shipping(story)
    async with story.during_holds():
        await story.handle.signal("cancel_order")
        await story.reset("FirstWorkflowTask")
    assert (await story.wait_for_end())[0] == "UndoIncomplete"
    await story.follow("keep")
    assert (await story.list_paged(), story.count()) == ({"order"}, ORDERED + Counter(shipments=1))


@pytest.mark.trial
@pytest.mark.parametrize(
    ("fault", "state"),
    [
        ("kill", "paid"),
        ("reset", "paid"),
        ("terminate", "paid"),
        (None, "declined"),
        ("cancel", "declined"),
        ("terminate", "declined"),
    ],
)
async def test_polled_order_follows_a_payment_that_settles_after_its_retries(
    story: Story, fault: str | None, state: str
) -> None:
    await story.start("PolledOrder")
    async for event in story.handle.fetch_history_events(wait_new_event=True):
        if event.HasField("child_workflow_execution_started_event_attributes"):  # the reconciliation
            break
    await change_payment(story, "failed")
    match fault:
        case "kill":
            await story.deployment.replace_worker()
        case "reset":
            await story.reset("FirstWorkflowTask")
        case "cancel":
            await story.handle.cancel()
        case "terminate":
            await story.terminate()
    reads = story.provider.reads[story.name]
    await story.wait_until(lambda: story.provider.reads[story.name] > reads + 1 or story.alerts)
    assert (story.alerts, story.count()) == ([], ORDERED)

    await change_payment(story, state)
    if is_unfinished := (fault, state) == ("terminate", "paid"):
        await story.follow("resume")
    books = SHIPPED if state == "paid" else RELEASED
    await story.wait_until(lambda: story.count() >= books)
    outcome, _ = await story.wait_for_end()
    assert outcome == "COMPLETED" if state == "paid" else outcome not in ("COMPLETED", "RUNNING")
    assert (await story.list_paged(), story.count()) == ({""} if is_unfinished else set(), books)
