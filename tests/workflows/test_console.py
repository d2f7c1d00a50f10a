"""What the console tells an operator about the example's sagas, in Chromium."""

from collections.abc import AsyncIterator
from pathlib import Path

import pytest
from playwright.async_api import Browser, Page, expect

from rescind.console._backend import Backend
from tests.rescind.console.site import connect_to, run_console
from tests.rescind.console.test_browser import DESKTOP, browser, check_layout
from tests.rescind.console.test_browser import pytestmark as needs_chromium
from tests.workflows.business import Business, new_order, new_trip
from workflows.book_trip import BookTrip
from workflows.fulfil_order import FulfilOrder

__all__ = ["browser"]

pytestmark = [pytest.mark.release, needs_chromium]


@pytest.fixture
async def page(business: Business, ledger_dsn: str, browser: Browser) -> AsyncIterator[Page]:
    async with (
        run_console(Backend(connect_to(business.client), ledger_dsn, "default")) as console,
        await browser.new_page(base_url=console.url, **DESKTOP) as opened,
    ):
        opened.set_default_timeout(60_000)
        yield opened


async def test_preview_shows_that_the_email_stays_and_a_shipped_status_conflicts(
    business: Business, page: Page, tmp_path: Path
) -> None:
    order = await new_order(business.sandbox)
    handle = await business.start(FulfilOrder.run, order)
    await handle.result()
    await business.sandbox.change_order(order.order, "shipped", None)
    await page.goto(f"/saga?id={handle.id}")
    await page.get_by_role("link", name="Preview undo", exact=True).click()
    await check_layout(page, tmp_path / "preview.png")
    steps = page.get_by_label("Steps to undo").get_by_role("listitem")
    await expect(steps.filter(has_text="set_status#1").locator(".badge.bad")).to_have_text("conflict")
    await expect(steps.first).to_contain_text("stays with its recipient")
    await expect(steps.first).not_to_contain_text("on_undo set")


async def test_price_with_a_comma_comes_back_with_its_unit(
    business: Business, page: Page, tmp_path: Path
) -> None:
    trip = new_trip(blind=("Plaza",))
    await business.sandbox.inject_fault("blind.book", "drop_after", contains=trip.blind_hotels[0].guest)
    handle = await business.start(BookTrip.run, trip)
    await business.failed(handle)
    await page.goto(f"/saga?id={handle.id}")
    await page.get_by_label("Your name").first.fill("anna")
    await page.get_by_role("radio", name="Confirm").check()
    await page.get_by_label("price").fill("90,00")
    await page.get_by_role("button", name="Submit decision").click()
    await expect(page.get_by_role("alert")).to_contain_text("cents")
    await expect(page.get_by_label("cents")).to_have_value("90,00")
    await check_layout(page, tmp_path / "price.png")
