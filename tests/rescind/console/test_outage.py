"""An operator on call handles a provider's outage in Chromium. RESCIND_SCREENSHOTS names a folder for the pictures."""

import asyncio
import base64
import json
import os
import re
from pathlib import Path

import pytest
from playwright.async_api import Page, expect

from rescind._operator._bulk_retry import BulkRetry, RetryTarget
from rescind._operator._bulk_run import BulkResult
from tests.rescind.console.site import Case, Site
from tests.rescind.console.test_browser import (  # noqa: F401  (the fixtures and marks apply here too)
    ANNA,
    DESKTOP,
    PHONE,
    OpenPage,
    browser,
    check_layout,
    open_page,
    pytestmark,
)
from tests.rescind.sagas import eventually
from tests.rescind.toy_world import World

SAGAS = 200 if os.environ.get("RESCIND_SOAK") else 4
TOOL, ERROR = "toy.make_thing", "ConnectionResetError: the provider is away"


async def fail_orders(site: Site, world: World) -> list[Case]:
    """The provider goes away between each order's step and its undo."""
    running = asyncio.Semaphore(20)

    async def fail(number: int) -> Case:
        world.plan[f"unmake seat-{number}"] = ["fail"] * 1000
        async with running:
            case = await site.start(
                world, f"make_thing seat-{number}", fail=True, reference=f"Order {number}"
            )
            await site.sagas.failure(case.handle)
        return case

    return await asyncio.gather(*map(fail, range(1001, 1001 + SAGAS)))


async def visit_web_ui(site: Site, page: Page, pictures: Path) -> None:
    """The namespace is encrypted, so the Web UI shows the error only through the console's codec."""
    settings = {"endpoint": f"{site.config.url}/codec", "includeCredentials": True}
    await page.add_init_script(
        "".join(f"localStorage.{name} = {json.dumps(json.dumps(value))};" for name, value in settings.items())
    )
    await page.get_by_label("Runs in Temporal").get_by_role("link", name="Workflow").click()
    await page.get_by_role("tab", name="Event History").click()
    await page.set_viewport_size({"width": 1500, "height": 1500})
    await expect(page.get_by_text("the provider is away").first).to_be_attached()
    await page.screenshot(path=pictures / "5-web-ui.png")
    await page.set_viewport_size(DESKTOP["viewport"])


def hold_retry(monkeypatch: pytest.MonkeyPatch, reference: str) -> asyncio.Event:
    """Delay one saga's retry until the event is set, so that the page can be seen in progress."""
    released, send = asyncio.Event(), BulkRetry._send

    async def send_later(bulk: BulkRetry, target: RetryTarget) -> BulkResult:
        if target.reference == reference:
            await released.wait()
        return await send(bulk, target)

    monkeypatch.setattr(BulkRetry, "_send", send_later)
    return released


@pytest.mark.release
@pytest.mark.timeout(300 + 10 * SAGAS)
async def test_operator_finds_an_order_and_clears_all_stuck_sagas(
    site: Site,
    world: World,
    open_page: OpenPage,  # noqa: F811  (the fixture)
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    pictures = Path(os.environ.get("RESCIND_SCREENSHOTS", tmp_path))
    cases = await fail_orders(site, world)
    watching = await open_page(
        ANNA, f"{site.config.url}/sagas?status=needs_a_person&tool={TOOL}", PHONE, scripts=True
    )
    await expect(watching.locator(".sagas a")).to_have_count(min(SAGAS, 50))
    await check_layout(watching, pictures / "0-list-on-a-phone.png")
    page = await open_page(ANNA, f"{site.config.url}/", DESKTOP, scripts=True)  # for the Web UI
    await check_layout(page, pictures / "1-open-cases.png")

    await page.get_by_label("Reference or ID").fill("1003")
    async with page.expect_event("requestfinished"):
        await check_layout(page, pictures / "2-search.png")
    await page.get_by_label("Reference or ID").press("Enter")
    await page.wait_for_url("**/sagas?q=1003*")
    await expect(page.locator(".sagas li")).to_have_count(1)
    for text in ("Order 1003", "RunSteps", "needs a person"):
        await expect(page.locator(".sagas li")).to_contain_text(text)
    await check_layout(page, pictures / "3-found.png")
    await page.get_by_role("link", name=cases[2].handle.id).click()
    await expect(page.get_by_text(ERROR).first).to_be_visible()
    await check_layout(page, pictures / "4-saga.png")
    await visit_web_ui(site, page, pictures)

    await page.goto(f"{site.config.url}/")
    await page.get_by_role("link", name=f"Preview retry of {TOOL}").click()
    await expect(page.get_by_label("Errors")).to_contain_text(ERROR)
    await check_layout(page, pictures / "6-preview.png")
    await page.get_by_label("Note").fill("the provider is back")
    world.plan.clear()
    world.plan["unmake seat-1002"] = ["fail"] * 1000
    released = hold_retry(monkeypatch, "Order 1002")
    await page.get_by_role("button", name="Retry").click(no_wait_after=True)
    await expect(page.get_by_role("progressbar")).to_have_attribute("value", re.compile("[1-9]"))
    # Playwright's own screenshot would wait for the end of the page.
    shot = await (await page.context.new_cdp_session(page)).send("Page.captureScreenshot")
    (pictures / "7-progress.png").write_bytes(base64.b64decode(shot["data"]))
    released.set()
    await expect(page.get_by_role("alert")).to_contain_text("Cleared", timeout=600_000)
    await expect(page.locator(".failed")).to_contain_text("Order 1002")
    await check_layout(page, pictures / "8-one-remains.png")

    world.plan.clear()
    await page.get_by_role("link", name="Review the remaining steps").click()
    await page.get_by_role("button", name="Retry").click()
    await expect(page.get_by_role("status")).to_contain_text("Cleared")
    await eventually(lambda: not world.things, within=600)
    assert await cases[1].list_decisions() == [("retry", ANNA, "unverified")] * 2
    await expect(watching.locator(".sagas")).to_have_text("No sagas.")
    await page.goto(f"{site.config.url}/sagas")
    await check_layout(page, pictures / "9-cleared.png")
