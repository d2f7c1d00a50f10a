"""Sagas change while their pages are open in Chromium, with scripts, in a console without a login."""

import re
from collections.abc import AsyncIterator, Iterator
from contextlib import AsyncExitStack
from datetime import timedelta
from pathlib import Path
from urllib.parse import unquote

import pytest
from playwright.async_api import Browser, Page, expect
from temporalio.client import Client
from temporalio.worker import Worker

from embedded import Description
from rescind import RescindPlugin
from rescind._core.ledger._report import strip_namespace
from rescind._core.protocol._system_workflows import RETRY_NOW_SIGNAL, reconciliation_id, undo_id
from rescind.cli import create_operator_app
from rescind.console._backend import Backend
from rescind.console._server import listen
from rescind.ledger import Ledger, install
from rescind.reconciliation import Pace
from tests.rescind.alerts.pager import Pager
from tests.rescind.console.nginx import NGINX, run_nginx
from tests.rescind.console.site import Case, Site, connect_to, open_client, run_console, submit
from tests.rescind.console.test_browser import DESKTOP, PHONE, browser, check_layout, pytestmark
from tests.rescind.console.workflows import RunSteps
from tests.rescind.namespaces import new_namespace
from tests.rescind.sagas import Sagas, eventually, until
from tests.rescind.toy_world import MAKE_THING, TOOLS, World
from tests.support.application import LEDGER_LOGIN
from tests.support.commands import invoke_async
from tests.support.databases import create_database

__all__ = ["browser", "pytestmark"]

FAILURES = ["fail"] * 3


@pytest.fixture(scope="module")
def long_timeouts() -> Iterator[None]:
    """Let a call be held for as long as the browser needs. A plugin copies its tools, so this has to precede it."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setitem(vars(MAKE_THING), "quick", False)
        for limit in ("timeout", "undo_timeout"):
            patch.setitem(vars(MAKE_THING), limit, timedelta(minutes=10))
        yield


@pytest.fixture(scope="module")
async def site(stack_environment: dict[str, str], long_timeouts: None) -> AsyncIterator[Site]:
    """Each test leaves no open case, because the start page shows the whole ledger."""
    admin_dsn, dsn = create_database(stack_environment)
    install(admin_dsn, workers=[LEDGER_LOGIN])
    address, inbox = stack_environment["TEMPORAL_ADDRESS"], Pager()
    pace = Pace(retries=(timedelta(days=1),))
    plugin = RescindPlugin(TOOLS, ledger=dsn, sweeping=None, alerts=[inbox], approval_alerts=[], pace=pace)
    client = await Client.connect(
        address, namespace=await new_namespace(address, "changing"), plugins=[plugin]
    )
    async with (
        Ledger(dsn, connections=2) as ledger,
        Worker(client, task_queue="console", workflows=[RunSteps]),
        run_console(Backend(connect_to(client), dsn, client.namespace)) as config,
    ):
        yield Site(config, Sagas(client, ledger, "console"), dsn, inbox)


@pytest.fixture
async def page(site: Site, browser: Browser, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Page]:
    for module in ("_app", "_cases", "_lists", "_pages"):
        monkeypatch.setattr(f"rescind.console.{module}.REFRESH_SECONDS", 1)
    async with await browser.new_page(
        base_url=site.config.url, ignore_https_errors=True, **DESKTOP
    ) as opened:
        opened.set_default_timeout(60_000)
        yield opened


def create_backend(site: Site, dsn: str | None = None) -> Backend:
    return Backend(connect_to(site.sagas.client), dsn or site.dsn, site.sagas.client.namespace)


async def get_stuck(site: Site, world: World, name: str, *next_calls: str) -> Case:
    """Return a saga whose undo has failed, once its alert has arrived."""
    world.plan[f"unmake {name}"] = [*FAILURES, *next_calls]
    case = await site.start(world, f"make_thing {name}", fail=True, reference=name)
    await site.sagas.failure(case.handle)
    await eventually(lambda: any(alert.reference == name for alert in site.inbox.alerts))
    return case


async def decide_elsewhere(case: Case, action: str, **fields: str) -> None:
    async with open_client(case.url.partition("/saga")[0]) as web:
        (await submit(web, await web.get(case.url), action=action, who="ben", **fields)).raise_for_status()


async def fill_in(page: Page, note: str = "by phone") -> None:
    await page.get_by_label("Your name").first.fill("anna")
    await page.get_by_label("Note").first.fill(note)


async def click_twice(page: Page, button: str) -> None:
    """Submit a form again after its first request has got its answer, which the browser discards."""
    control = page.get_by_role("button", name=button)
    await control.evaluate(
        """async (button) => {
            const body = new URLSearchParams(new FormData(button.form, button));
            await fetch(button.form.getAttribute("action"), { method: "POST", body, redirect: "manual" });
            button.click();
        }"""
    )


@pytest.mark.parametrize("retry", ["automatic", "operator"])
async def test_stuck_step_stays_listed_while_it_is_retried(
    site: Site, world: World, page: Page, tmp_path: Path, retry: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    case = await get_stuck(site, world, retry, "held")
    if retry == "automatic":
        await site.sagas.client.get_workflow_handle(reconciliation_id(strip_namespace(case.id))).signal(
            RETRY_NOW_SIGNAL
        )
    else:
        await page.goto(case.url)
        await fill_in(page)
        await page.get_by_role("radio", name="Retry").check()
        monkeypatch.setattr("rescind.console._decisions._RESULT_TIMEOUT_SECONDS", 8)
        await page.get_by_role("button", name="Submit decision").click()
        await expect(page.get_by_label("Decision on")).to_contain_text("being retried")
        await expect(page.get_by_role("radio")).to_have_count(0)
        await check_layout(page, tmp_path / "saga-retried.png")
    await page.goto("/")
    await expect(page.get_by_role("table")).to_contain_text("being retried")
    await check_layout(page, tmp_path / "retried.png")
    app = create_operator_app(
        connect_to(site.sagas.client), ledger=lambda: site.dsn, command="rescind", help=""
    )
    listed = await invoke_async(app, "unresolved", "--check", "--json")
    assert (listed.code, '"is_being_retried": true' in listed.out) == (3, True)

    world.release(f"unmake {retry}")
    await expect(page.get_by_text("Nothing needs an operator")).to_be_visible()
    assert world.things == {}


async def test_bulk_retry_reaches_only_its_preview_and_accounts_for_each_step(
    site: Site, world: World, page: Page, tmp_path: Path
) -> None:
    """Two of its steps change, one that it has skipped becomes due, and another gets stuck."""
    await get_stuck(site, world, "due")
    refused = await get_stuck(site, world, "refused", "refuse")
    undone = await get_stuck(site, world, "undone")
    skipped = await get_stuck(site, world, "skipped", "refuse", *FAILURES)
    await decide_elsewhere(skipped, "retry")
    await page.goto("/")
    await page.get_by_role("link", name="Preview retry").click()
    await fill_in(page)
    await check_layout(page, tmp_path / "preview.png")
    for case in (refused, undone, skipped):
        await decide_elsewhere(case, "retry")
    late = await get_stuck(site, world, "late")

    await click_twice(page, "Retry 3 steps")
    await expect(page.get_by_role("alert")).to_contain_text("Cleared 2 of 3")
    await expect(page.locator(".failed")).to_contain_text([refused.handle.id])
    await expect(page.locator(".cleared")).to_have_count(2)
    await check_layout(page, tmp_path / "result.png")
    assert set(world.things) == {"refused", "skipped", "late"}
    for case in (refused, skipped, late):
        await decide_elsewhere(case, "retry")


@pytest.mark.skipif(NGINX is None, reason="no nginx program")
async def test_bulk_page_streams_through_nginx_with_tls(
    site: Site, world: World, page: Page, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A result appears while another retry outlasts the proxy's timeout. A double click sends each once."""
    cases = [await get_stuck(site, world, "quick"), await get_stuck(site, world, "slow", "held")]
    monkeypatch.setattr("rescind.console._bulk_progress._KEEP_ALIVE_SECONDS", 0.5)
    listener = listen("127.0.0.1", 0)
    async with (
        run_nginx(tmp_path, listener.getsockname()[1], read_timeout=5) as url,
        run_console(create_backend(site), listener, url=url),
    ):
        await page.goto(f"{url}/retry?tool=toy.make_thing")
        await fill_in(page)
        await page.get_by_role("button", name="Retry 2 steps").evaluate(
            "button => { button.click(); setTimeout(() => button.click(), 20); }"
        )
        await expect(page.locator(".cleared")).to_contain_text([cases[0].handle.id])
        # Each line break follows half a second without a result.
        await until(lambda: page.evaluate(r"/\n{13}$/.test(document.querySelector('.results').textContent)"))
        world.release("unmake slow")
        await expect(page.get_by_role("status")).to_contain_text("Cleared 2 of 2")
    assert [await case.list_decisions() for case in cases] == [[("retry", "anna", "unverified")]] * 2


@pytest.mark.parametrize(("button", "ending"), [("Approve", "done"), ("Reject", "undone")])
async def test_repeated_verdict_shows_its_result_and_then_how_the_saga_ends(
    site: Site, world: World, page: Page, tmp_path: Path, button: str, ending: str
) -> None:
    world.plan.update({"make desk": ["held"], "unmake chair": ["held"]})
    case = await site.start(world, "make_thing chair", "tell_world hello", "make_thing desk")
    await case.wait_for_approval()
    await page.goto(case.url)
    await fill_in(page)
    await click_twice(page, button)
    await expect(page.get_by_role("status")).to_be_visible()
    await expect(page.locator(".badge.large")).to_have_text(re.compile("running|being undone"))

    world.release("make desk", "unmake chair")
    await expect(page.locator(".badge.large")).to_have_text(re.compile(f"^{ending}"))
    await expect(page.locator("#keep")).to_have_count(0)
    await expect(page.get_by_role("status")).to_have_count(0)
    await check_layout(page, tmp_path / "ended.png")
    assert await case.list_decisions() == [(button.lower(), "anna", "unverified")]


async def test_double_click_starts_one_undo_and_shows_its_result(
    site: Site, world: World, page: Page
) -> None:
    case = await site.start(world, "make_thing desk")
    await case.handle.result()
    await page.goto(case.url)
    await page.get_by_role("link", name="Preview undo", exact=True).click()
    await fill_in(page)
    await page.get_by_role("button", name="Start undo").dblclick(delay=30)
    await expect(page.get_by_role("status")).to_have_text("The undo has finished.")
    assert (world.things, await case.list_decisions()) == ({}, [("claim", "anna", "unverified")])


@pytest.mark.release
async def test_page_follows_its_saga_without_scripts(site: Site, world: World, browser: Browser) -> None:
    world.plan["make desk"] = ["held"]
    case = await site.start(world, "make_thing desk")
    await eventually(lambda: "make desk" in world.log)
    async with await browser.new_page(java_script_enabled=False, **PHONE) as page:
        await page.goto(case.url)
        await expect(page.get_by_role("link", name="Stop refreshing")).to_be_visible()
        world.release("make desk")
        await expect(page.locator(".badge.large")).to_contain_text("done")


async def test_refresh_keeps_what_was_typed_and_never_swaps_a_request(
    site: Site, world: World, page: Page, tmp_path: Path
) -> None:
    case = await site.start(world, "tell_world first", "tell_world second", "tell_world third")
    await case.wait_for_approval()
    await page.goto(case.url)
    await fill_in(page)
    await decide_elsewhere(case, "approve")
    await expect(page.locator(".outdated")).to_be_visible()
    await expect(page.get_by_label("Note").first).to_have_value("by phone")
    await check_layout(page, tmp_path / "outdated.png")

    await case.wait_for_approval()
    await page.reload()
    await expect(page.get_by_label("Approval of")).to_contain_text("second")
    await page.context.set_offline(True)  # so that the page misses the moment between the two requests
    await decide_elsewhere(case, "approve")
    await case.wait_for_approval()
    await page.context.set_offline(False)
    await expect(page.locator(".outdated")).to_contain_text("has changed")
    await expect(page.get_by_label("Approval of")).to_contain_text("second")

    await decide_elsewhere(case, "approve")
    await expect(page.locator(".badge.large")).to_contain_text("done")


async def test_list_keeps_the_focus_and_the_search_text_when_it_changes(
    site: Site, world: World, page: Page, tmp_path: Path
) -> None:
    first = await site.start(world, "make_thing chair", workflow_id="order-O-2014")
    await first.handle.result()
    await page.goto("/sagas")
    await page.get_by_role("searchbox").click()
    await page.keyboard.type("2014")
    await page.get_by_role("link", name=first.handle.id).focus()
    second = await site.start(world, "make_thing desk")
    await expect(page.get_by_role("link", name=second.handle.id)).to_be_visible()
    await expect(page.get_by_role("link", name=first.handle.id)).to_be_focused()

    await page.get_by_text("Filters", exact=True).click()
    await page.get_by_label("Status").select_option("done")
    await page.get_by_label("Started since").fill("yesterday")
    await page.get_by_role("button", name="Apply").click()
    await expect(page.get_by_role("alert")).to_contain_text("Started since")
    await check_layout(page, tmp_path / "invalid-time.png")
    await page.get_by_label("Started since").fill("1d")
    await page.keyboard.press("Enter")
    await expect(page.locator(".sagas a")).to_have_text([first.handle.id])
    await page.set_viewport_size(PHONE["viewport"])
    await check_layout(page, tmp_path / "found.png")


async def test_note_outlasts_a_restart_and_an_outage_of_the_ledger(
    site: Site, world: World, page: Page, tmp_path: Path, stack_environment: dict[str, str]
) -> None:
    """The page says that it is out of date while the console is down."""
    case = await site.start(world, "tell_world hello")
    await case.wait_for_approval()
    async with run_console(create_backend(site)) as first:
        await page.goto(case.url.replace(site.config.url, first.url))
        await fill_in(page)
    await expect(page.locator(".outdated")).to_be_visible()
    port = int(first.url.rpartition(":")[2])
    missing_ledger = create_database(stack_environment)[1]

    async with AsyncExitStack() as consoles:
        for dsn, button in ((site.dsn, "Approve"), (missing_ledger, "Approve"), (site.dsn, "Submit again")):
            await consoles.aclose()
            await consoles.enter_async_context(
                run_console(create_backend(site, dsn), listen("127.0.0.1", port))
            )
            async with page.expect_event("load"):
                await page.get_by_role("button", name=button).click()
            await expect(page.get_by_label("Note").first).to_have_value("by phone")
            await check_layout(page, tmp_path / f"kept-{button}-{dsn == site.dsn}.png")
        assert await case.list_decisions() == []
        await page.get_by_role("button", name="Approve").click()
        await expect(page.get_by_label("Timeline")).to_contain_text("by phone")
    await case.handle.result()


async def test_row_in_doubt_without_a_lookup_leads_to_the_decision(
    site: Site, world: World, page: Page, tmp_path: Path
) -> None:
    world.plan["make desk"] = ["lose_reply"]
    case = await site.start(world, "make_blind desk")
    await site.sagas.failure(case.handle)
    await page.goto("/")
    await page.get_by_role("table").locator(".button").click()
    await fill_in(page)
    await page.get_by_role("radio", name="Confirm").check()
    await page.get_by_label("name (text)").fill("desk")
    await check_layout(page, tmp_path / "in-doubt.png")
    await click_twice(page, "Submit decision")
    await expect(page.get_by_role("status")).to_contain_text("undone")
    assert (world.things, await case.list_decisions()) == ({}, [("confirm", "anna", "unverified")])


async def test_page_of_an_unreachable_ledger_recovers(
    site: Site, page: Page, stack_environment: dict[str, str]
) -> None:
    admin_dsn, dsn = create_database(stack_environment)
    async with run_console(create_backend(site, dsn)) as config:
        assert (await page.goto(config.url)).status == 503
        install(admin_dsn, workers=[LEDGER_LOGIN])
        await expect(page.get_by_text("Nothing needs an operator")).to_be_visible()
        assert (await page.goto(f"{config.url}/missing")).status == 404
        await expect(page.get_by_role("navigation")).to_be_visible()


async def test_notice_goes_when_its_saga_changes(site: Site, world: World, page: Page) -> None:
    case = await get_stuck(site, world, "outage", "refuse")
    await page.goto(case.url)
    await fill_in(page)
    await page.get_by_role("radio", name="Retry").check()
    await page.get_by_role("button", name="Submit decision").click()
    await expect(page.get_by_role("alert")).to_be_visible()
    await decide_elsewhere(case, "retry")
    await expect(page.locator(".badge.large")).to_have_text(re.compile("^undone"))
    assert await page.get_by_role("alert").count() == 0


async def test_saga_links_to_each_run_that_has_worked_on_it(
    site: Site, world: World, page: Page, stack: Description, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The workflow completes, a later undo gets stuck, and an operator's retry ends it."""
    monkeypatch.setattr("rescind.console._pages._TEMPORAL_TIMEOUT_SECONDS", 60)
    world.plan["unmake sofa"] = ["refuse"]
    case = await site.start(world, "make_thing sofa")
    await case.handle.result()
    saga = strip_namespace(case.id)
    await page.goto(case.url)
    await page.get_by_role("link", name="Preview undo", exact=True).click()
    await fill_in(page)
    await page.get_by_role("button", name="Start undo").click()
    await expect(page.get_by_label("Decision on")).to_be_visible()
    await decide_elsewhere(case, "retry")

    async with run_console(create_backend(site), web_ui=stack.web_ui) as config:
        await page.goto(case.url.replace(site.config.url, config.url))
        links = await page.locator(f"a[href^='{stack.web_ui}']").evaluate_all("all => all.map(a => a.href)")
        await check_layout(page, tmp_path / "runs.png")
    workflows = (case.handle.id, undo_id(saga), reconciliation_id(saga))
    runs = [await site.sagas.client.get_workflow_handle(each).describe() for each in workflows]
    assert [unquote(link).partition("/workflows/")[2] for link in links] == [
        f"{run.id}/{run.run_id}" for run in runs
    ]
    await page.goto(links[1])
    await page.wait_for_url("**/timeline*")


async def test_bulk_result_can_be_revisited_and_leads_to_the_steps_that_remain(
    site: Site, world: World, page: Page, tmp_path: Path
) -> None:
    """One step is held after the preview, and one is resolved although its effect remains."""
    held, disputed = [await get_stuck(site, world, name) for name in ("held", "disputed")]
    await page.goto("/")
    await page.get_by_role("link", name="Preview retry").click()
    await fill_in(page)
    await decide_elsewhere(held, "hold", seconds="600")
    await decide_elsewhere(disputed, "resolve", note="by phone", is_sure="1")
    newer = await get_stuck(site, world, "newer")
    await page.get_by_role("button", name="Retry 2 steps").click()
    await page.wait_for_load_state()
    await page.get_by_role("link", name=held.handle.id).click()
    await page.wait_for_url(held.url)
    await page.go_back()

    await page.get_by_role("link", name="Review the remaining steps").click()
    await page.wait_for_url("**case=*")
    await check_layout(page, tmp_path / "remaining.png")
    listed = await page.locator(".rows a").all_text_contents()
    assert sorted(listed) == sorted([held.handle.id, disputed.handle.id])
    await decide_elsewhere(held, "hold", seconds="0")
    for case in (held, disputed, newer):
        await decide_elsewhere(case, "retry")


async def test_filtered_result_is_on_the_first_screen_of_a_phone(
    site: Site, world: World, page: Page, tmp_path: Path
) -> None:
    case = await site.start(world, "make_thing stool")
    await case.handle.result()
    await page.set_viewport_size({"width": 390, "height": 720})
    await page.goto(f"/sagas?q={case.handle.id}&type=RunSteps&since=1d")
    await check_layout(page, tmp_path / "filtered.png")
    result = await page.locator(".sagas a").bounding_box()
    assert result["y"] + result["height"] < 720
