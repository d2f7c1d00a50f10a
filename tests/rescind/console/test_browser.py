"""Operators use the console in Chromium, with JavaScript disabled, and log in at a real OpenID Connect provider."""

import time
from collections.abc import AsyncIterator, Awaitable, Callable
from pathlib import Path
from typing import Any

import pytest
from itsdangerous import TimestampSigner
from playwright.async_api import Browser, Page, async_playwright, expect
from starlette.responses import Response

from rescind.console._cookies import SESSION_COOKIE, Session
from tests.rescind.console.site import Site
from tests.rescind.saga.test_web_ui import CHROMIUM, OPTIONS
from tests.rescind.sagas import eventually
from tests.rescind.toy_world import World

pytestmark = pytest.mark.skipif(CHROMIUM is None, reason="no chromium program on the PATH")
expect.set_options(timeout=60_000)

ANNA, BEN = "anna@example.com", "ben@example.com"
PHONE = {"viewport": {"width": 360, "height": 740}, "has_touch": True, "color_scheme": "dark"}
DESKTOP = {"viewport": {"width": 1280, "height": 800}}

OpenPage = Callable[..., Awaitable[Page]]


@pytest.fixture(scope="module")
async def browser() -> AsyncIterator[Browser]:
    only_loopback = "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1, EXCLUDE localhost"
    async with async_playwright() as playwright:
        launched = await playwright.chromium.launch(executable_path=CHROMIUM, args=[*OPTIONS, only_loopback])
        yield launched
        await launched.close()


@pytest.fixture
async def open_page(browser: Browser) -> AsyncIterator[OpenPage]:
    """Opens a URL in a new browser profile and logs in."""

    async def open_as(name: str, url: str, device: dict[str, Any], *, scripts: bool = False) -> Page:
        page = await browser.new_page(java_script_enabled=scripts, **device)
        page.set_default_timeout(60_000)
        await page.goto(url, wait_until="commit")
        await authorize(page, name)
        await page.wait_for_url(url)
        return page

    yield open_as
    for context in browser.contexts:
        await context.close()


async def authorize(page: Page, name: str) -> None:
    """Fill in the provider's form. Unlike most providers, this one keeps no session."""
    await page.get_by_placeholder("sub").fill(name)
    await page.keyboard.press("Enter")


async def decide(page: Page, button: str, name: str, note: str = "") -> None:
    await page.get_by_label("Note").first.fill(note)
    await page.get_by_role("button", name=button).click()
    await authorize(page, name)


async def check_layout(page: Page, picture: Path) -> None:
    """Nothing is wider than the screen. The picture is kept with the test's files."""
    await page.screenshot(path=picture, full_page=True)
    assert await page.evaluate("document.documentElement.scrollWidth - innerWidth") <= 0


@pytest.mark.parametrize(
    "device", [PHONE, pytest.param(DESKTOP, marks=pytest.mark.release)], ids=["phone", "desktop"]
)
async def test_approval_runs_step_under_verified_operator_name(
    site: Site, world: World, open_page: OpenPage, device: dict, tmp_path: Path
) -> None:
    """An operator finds the request among the open cases and approves it. The step runs under the verified name."""
    name = f"orders/Zoë #7/../~@?&%2F-{world.name}"
    case = await site.start(world, "make_thing chair", "tell_world Your chair has shipped.", workflow_id=name)
    await case.wait_for_approval()
    page = await open_page(ANNA, f"{site.config.url}/", device)
    await expect(page.get_by_role("article").filter(has_text=name)).to_contain_text("Your chair has shipped.")
    await check_layout(page, tmp_path / "cases.png")
    await page.get_by_role("link", name=f"Review {name}").click()
    await check_layout(page, tmp_path / "approval.png")
    await decide(page, "Approve", ANNA, "agreed")
    await expect(page.get_by_role("status")).to_be_visible()
    await expect(page.get_by_label("Timeline")).to_contain_text(f"approved by {ANNA} login")
    await case.handle.result()
    assert set(world.things) == {"chair", "Your chair has shipped."}
    assert await case.list_decisions() == [("approve", ANNA, "login")]
    await page.get_by_role("link", name="Sagas").click()
    await check_layout(page, tmp_path / "sagas.png")


@pytest.mark.release
async def test_rejection_requires_note_and_undoes_saga(site: Site, world: World, open_page: OpenPage) -> None:
    """A rejection needs a note, and rolls the saga back."""
    case = await site.start(world, "make_thing chair", "tell_world hello")
    await case.wait_for_approval()
    page = await open_page(ANNA, case.url, DESKTOP)
    await page.get_by_role("button", name="Reject").click()
    await expect(page.get_by_role("alert")).to_contain_text("needs a note")
    await decide(page, "Reject", ANNA, "too early")
    await case.sagas.failure(case.handle)
    assert world.things == {}
    assert await case.list_decisions() == [("reject", ANNA, "login")]


@pytest.mark.release
@pytest.mark.parametrize("device", [PHONE, DESKTOP], ids=["phone", "desktop"])
async def test_operator_resolves_stuck_step_from_alert_link(
    site: Site, world: World, open_page: OpenPage, device: dict, tmp_path: Path
) -> None:
    """An alert's link leads through the login to the stuck step, which the operator resolves."""
    world.plan["unmake desk"] = ["conflict"]
    case = await site.start(
        world, "make_thing chair", "make_thing desk", fail=True, locks=[f"rooms/{world.name}"]
    )
    await eventually(lambda: any(alert.reference == case.handle.id for alert in site.inbox.alerts), within=60)
    alert = next(alert for alert in site.inbox.alerts if alert.reference == case.handle.id)
    assert alert.url in alert.text.splitlines()
    page = await open_page(ANNA, alert.url, device)
    await check_layout(page, tmp_path / "stuck.png")
    world.take_away("desk")
    await page.get_by_role("radio", name="Resolve").check()
    await decide(page, "Submit decision", ANNA, "removed it")
    await expect(page.get_by_role("status")).to_contain_text("make_thing#2: resolved")
    await check_layout(page, tmp_path / "resolved.png")
    assert (await case.read()).state == "closed"
    assert await case.list_decisions() == [("done", ANNA, "login")]


@pytest.mark.release
async def test_operator_holds_a_step_resolves_it_too_early_and_retries_it(
    site: Site, world: World, open_page: OpenPage, tmp_path: Path
) -> None:
    """The console asks before the resolve. Retrying the disputed step needs a login, like the other two."""
    world.plan["unmake desk"] = ["conflict"]
    case = await site.start(world, "make_thing desk", fail=True)
    await site.sagas.failure(case.handle)
    page = await open_page(ANNA, case.url, PHONE)
    await page.get_by_role("link", name="Hold the retries").click()
    await check_layout(page, tmp_path / "hold.png")
    await decide(page, "Submit", ANNA)
    await expect(page.get_by_role("status")).to_contain_text(f"held by {ANNA}")
    await check_layout(page, tmp_path / "held.png")
    await page.get_by_role("radio", name="Resolve").check()
    await page.get_by_label("Note").first.fill("removed it")
    await page.get_by_role("button", name="Submit decision").click()
    await expect(page.get_by_role("alert")).to_contain_text("still finds")
    await check_layout(page, tmp_path / "asked.png")
    await decide(page, "Resolve anyway", ANNA, "removed it")
    await page.get_by_role("radio", name="Retry").check()
    await check_layout(page, tmp_path / "disputed.png")
    await decide(page, "Submit decision", ANNA)
    await expect(page.get_by_role("status")).to_contain_text("undone")
    assert world.things == {}
    assert await case.list_decisions() == [
        (verdict, ANNA, "login") for verdict in ("hold", "done", "reopen", "retry")
    ]


@pytest.mark.release
async def test_operator_confirms_a_step_by_its_result_fields(
    site: Site, world: World, open_page: OpenPage, tmp_path: Path
) -> None:
    world.plan["make desk"] = ["lose_reply"]
    case = await site.start(world, "make_blind desk")
    await site.sagas.failure(case.handle)
    page = await open_page(ANNA, case.url, DESKTOP)
    await page.get_by_role("radio", name="Confirm").check()
    await page.get_by_label("name (text)").fill("desk")
    await check_layout(page, tmp_path / "confirm.png")
    await decide(page, "Submit decision", ANNA)
    await expect(page.get_by_role("status")).to_contain_text("undone")
    assert world.things == {}


@pytest.mark.release
async def test_operator_previews_and_undoes_one_step_then_the_rest(
    site: Site, world: World, open_page: OpenPage, tmp_path: Path
) -> None:
    """The operator undoes one step on a phone and the rest on a desktop. Neither preview changes anything."""
    case = await site.start(world, "make_thing chair", "make_thing desk", "make_thing lamp")
    await case.handle.result()
    page = await open_page(ANNA, case.url, PHONE)
    await page.get_by_text("Details").nth(1).click()
    await check_layout(page, tmp_path / "done.png")
    await page.get_by_role("link", name="Preview undo of make_thing#2").click()
    await expect(page.get_by_label("Steps to undo").get_by_role("listitem")).to_contain_text(["name=desk"])
    await check_layout(page, tmp_path / "preview-step.png")
    assert len(world.things) == 3
    await decide(page, "Start undo", ANNA, "wrong size")
    await expect(page.get_by_role("status")).to_have_text("The undo has finished.")
    assert set(world.things) == {"chair", "lamp"}
    await page.set_viewport_size(DESKTOP["viewport"])
    await page.get_by_role("link", name="Preview undo", exact=True).click()
    await expect(page.get_by_label("Steps to undo").get_by_role("listitem")).to_contain_text(
        ["lamp", "chair"]
    )
    await check_layout(page, tmp_path / "preview.png")
    await decide(page, "Start undo", ANNA, "customer withdrew")
    await expect(page.get_by_role("status")).to_have_text("The undo has finished.")
    await check_layout(page, tmp_path / "undone.png")
    assert world.things == {}
    assert await case.list_decisions() == [("claim", ANNA, "login")] * 2


@pytest.mark.release
async def test_critical_step_needs_two_operators_and_ignores_stale_decision(
    site: Site, world: World, open_page: OpenPage
) -> None:
    """A critical step needs two people. A decision from a page that predates its approval changes nothing."""
    case = await site.start(world, "shout hello")
    await case.wait_for_approval()
    anna, ben = await open_page(ANNA, case.url, PHONE), await open_page(BEN, case.url, DESKTOP)
    await decide(anna, "Approve", ANNA)
    await decide(anna, "Approve", ANNA)
    await expect(anna.get_by_role("alert")).to_be_visible()
    assert world.things == {}
    await decide(ben, "Approve", BEN)
    await case.handle.result()
    await anna.get_by_label("Note").fill("changed my mind")
    await anna.get_by_role("button", name="Reject").click()
    await expect(anna.get_by_role("alert")).to_contain_text(BEN)
    await expect(anna.get_by_label("Timeline")).to_contain_text(f"approved by {BEN}")
    assert world.makes == {"hello": 1}
    assert await case.list_decisions() == [("approve", ANNA, "login"), ("approve", BEN, "login")]


@pytest.mark.release
async def test_expired_session_discards_decision_and_returns_to_saga_on_login(
    site: Site, world: World, open_page: OpenPage
) -> None:
    """The decision is not sent. The operator logs in again, is back at the saga, and can log out."""
    case = await site.start(world, "tell_world hello")
    await case.wait_for_approval()
    page = await open_page(ANNA, case.url, PHONE)
    token, response = await page.locator("[name=csrf_token]").first.get_attribute("value"), Response()
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(TimestampSigner, "get_timestamp", lambda _: int(time.time()) - 3601)
        SESSION_COOKIE.write(site.config, response, Session(name=ANNA, csrf_token=token))
    name, value = response.headers["set-cookie"].split(";")[0].split("=", 1)
    await page.context.add_cookies([{"name": name, "value": value, "url": site.config.url}])
    await page.get_by_label("Note").fill("agreed")
    await page.get_by_role("button", name="Approve").click()
    await expect(page.get_by_role("main")).to_contain_text("Your session has expired")
    await expect(page.get_by_label("Note")).to_have_value("agreed")
    assert await case.list_decisions() == []
    await page.get_by_role("link", name="Back to the saga").click()
    await authorize(page, ANNA)
    await page.wait_for_url(case.url)
    await page.get_by_role("button", name="Log out").click()
    await expect(page.get_by_role("heading")).to_have_text("Logged out")
    await page.goto(case.url, wait_until="commit")
    await expect(page.get_by_placeholder("sub")).to_be_visible()


@pytest.mark.release
async def test_html_is_text(site: Site, world: World, open_page: OpenPage, tmp_path: Path) -> None:
    """Markup in a request, an ID and a note is shown in full and creates no element, even with scripts enabled."""
    markup = '"><img src=x><script>document.title="ran"</script><b>bold</b>'
    case = await site.start(world, f"tell_world {markup}\u202e{'x' * 3000}END", workflow_id=markup)
    await case.wait_for_approval()
    page = await open_page(ANNA, case.url, PHONE, scripts=True)
    await expect(page.get_by_role("definition").filter(has_text="END")).to_have_text(
        f"{markup}\\u202e{'x' * 3000}END"
    )
    await expect(page.locator("img, body script, b")).to_have_count(0)
    await check_layout(page, tmp_path / "markup.png")
    await decide(page, "Reject", ANNA, markup)
    await expect(page.get_by_label("Timeline")).to_contain_text(markup)
    await expect(page.locator("img, body script, b")).to_have_count(0)


async def press_tab_until(page: Page, selector: str) -> None:
    for _ in range(30):
        await page.keyboard.press("Tab")
        if await page.locator(f"{selector}:focus-visible").count():
            return
    pytest.fail(f"the keyboard does not reach {selector}")


@pytest.mark.release
async def test_operator_finds_saga_and_waives_step_by_keyboard(
    site: Site, world: World, open_page: OpenPage
) -> None:
    """An operator searches for a saga and waives its step. Enter in the note does not submit a decision."""
    world.plan["unmake desk"] = ["refuse"]
    case = await site.start(world, "make_thing desk", fail=True)
    await case.sagas.failure(case.handle)
    page = await open_page(ANNA, f"{site.config.url}/sagas", DESKTOP)
    await press_tab_until(page, "[type=search]")
    await page.keyboard.type(f"{case.handle.id[:14]}\n")
    await page.wait_for_url("**/sagas?q=*")
    await press_tab_until(page, ".sagas a")
    await page.keyboard.press("Enter")
    await page.wait_for_url(case.url)
    await press_tab_until(page, "[type=radio]")
    await page.keyboard.press("ArrowUp")
    await page.keyboard.press("Tab")
    await page.keyboard.type("it\n can stay")
    await page.keyboard.press("Tab")
    await page.keyboard.press("Enter")
    await authorize(page, ANNA)
    await expect(page.get_by_label("Residue")).to_contain_text("it can stay")
    assert await case.list_decisions() == [("waive", ANNA, "login")]
