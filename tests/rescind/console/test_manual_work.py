"""An operator finishes sagas past their pivot in Chromium, on a phone: one by hand, and the others by resuming."""

import asyncio
from collections.abc import AsyncIterator
from pathlib import Path

import pytest
from playwright.async_api import Browser, Page, expect

from rescind.console._backend import Backend
from tests.rescind.cli.test_manual_work import Letter, Post, views
from tests.rescind.cli.views import Views
from tests.rescind.console.site import connect_to, run_console
from tests.rescind.console.test_browser import PHONE, browser, check_layout, pytestmark
from tests.rescind.sagas import eventually, until

__all__ = ["browser", "pytestmark", "views"]


@pytest.fixture
async def page(views: Views, browser: Browser) -> AsyncIterator[Page]:
    app = views.app
    async with (
        run_console(Backend(connect_to(app.client), app.dsn, app.namespace)) as console,
        await browser.new_page(base_url=console.url, java_script_enabled=False, **PHONE) as opened,
    ):
        opened.set_default_timeout(60_000)
        yield opened


async def send(page: Page, button: str) -> None:
    await page.get_by_label("Your name").first.fill("anna")
    async with page.expect_event("load"):  # a reload would otherwise interrupt the form's own navigation
        await page.get_by_role("button", name=button).click()


@pytest.mark.release
async def test_retrying_step_is_held_and_confirmed_against_its_lookup(
    views: Views, page: Page, tmp_path: Path
) -> None:
    letter = await Letter.start(views, post := Post(error="Lost"))
    await page.goto(f"/saga?id={letter.handle.id}")
    await page.get_by_role("link", name="Hold").click()
    await send(page, "Submit")

    async def can_work() -> bool:
        await page.reload()
        return await page.get_by_text("can do the work now").is_visible()

    await until(can_work)
    await expect(page.get_by_role("link", name="Preview resume")).to_have_count(0)
    await check_layout(page, tmp_path / "held.png")
    for result, questions in (("RESULT", 0), ('Zoë\'s "stamp"', 1)):
        await page.get_by_role("radio", name="Confirm").check()
        await page.get_by_label("Value").fill(result)
        await send(page, "Submit decision")
        await expect(page.get_by_role("alert")).to_be_visible()
        await expect(page.get_by_role("button", name="Confirm anyway")).to_have_count(questions)
        assert await letter.is_held()
    await check_layout(page, tmp_path / "question.png")
    await send(page, "Confirm anyway")
    assert (await letter.handle.result(), post.calls, post.stamps) == (result, 1, set())
    await page.reload()
    await expect(page.locator(".badge.large.warn")).to_contain_text(letter.step)
    await check_layout(page, tmp_path / "contradicted.png")


@pytest.mark.release
async def test_selection_and_single_saga_are_resumed(views: Views, page: Page, tmp_path: Path) -> None:
    posts = [Post() for _ in range(3)]
    letters = await asyncio.gather(*(Letter.start(views, post, attempts=1) for post in posts))
    await eventually(lambda: all(letter.list_alerts() for letter in letters))
    for post in posts:
        post.error, post.sells = None, True
    await page.goto("/")
    await page.get_by_role("link", name="buy_stamp", exact=True).click()
    for letter in letters[:2]:
        await page.get_by_role("checkbox", name=letter.handle.id).check()
    await check_layout(page, tmp_path / "selection.png")
    await page.get_by_role("button", name="Resume selected").click()
    await check_layout(page, tmp_path / "bulk-preview.png")
    await send(page, "Resume 2 steps")
    await expect(page.get_by_role("status")).to_be_visible()
    await check_layout(page, tmp_path / "bulk-result.png")
    await asyncio.gather(*(letter.handle.result() for letter in letters[:2]))
    assert [len(post.stamps) for post in posts] == [1, 1, 0]

    await page.goto("/")
    await page.get_by_role("link", name="buy_stamp", exact=True).click()
    await check_layout(page, tmp_path / "failed.png")
    await page.get_by_role("link", name="Preview resume").click()
    await check_layout(page, tmp_path / "preview.png")
    await send(page, "Resume")
    assert (await letters[2].handle.result(), [len(post.stamps) for post in posts]) == ("stamp", [1, 1, 1])
