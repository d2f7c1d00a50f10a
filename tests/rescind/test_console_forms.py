"""A form that the console refuses comes back with what was typed, unless its subject has changed."""

import asyncio
import html
import re
from collections.abc import AsyncIterator
from functools import partial
from unittest.mock import AsyncMock

import httpx
import pytest

from rescind._core.protocol._remains import get_compensation_name
from rescind.console._backend import Backend
from rescind.console._rendering import build_url
from tests.rescind.conftest import NewWorker
from tests.rescind.console.site import Case, Site, connect_to, open_client, read_notice, run_console
from tests.rescind.console.workflows import RunSteps
from tests.rescind.sagas import Sagas
from tests.rescind.toy_world import World

NOTE = '"><b>by\u200bphone</b>'


@pytest.fixture
async def site(sagas: Sagas, ledger_dsn: str, new_worker: NewWorker) -> AsyncIterator[Site]:
    backend = Backend(connect_to(sagas.client), ledger_dsn, "default")
    async with new_worker(workflows=[RunSteps]), run_console(backend) as config:
        yield Site(config, sagas, ledger_dsn)


@pytest.fixture
async def web(site: Site) -> AsyncIterator[httpx.AsyncClient]:
    async with open_client(site.config.url) as client:
        yield client


@pytest.fixture
async def in_doubt(site: Site, world: World) -> Case:
    world.plan["make desk"] = ["lose_reply"]
    case = await site.start(world, "make_blind desk")
    await site.sagas.failure(case.handle)
    return case


def read_form(page: httpx.Response) -> tuple[str, dict[str, str]]:
    """Return the target of the page's first decision form, and those of its values that each rendering repeats."""
    target, form = re.findall(r'(?s)action="([^"]*)" class="decision">(.*?)</form>', page.text)[0]
    fields = re.findall(r'<input (?:type="hidden" )?name="([^"]*)" value="([^"]*)"', form)
    fields += re.findall(r'name="(action)" value="([^"]*)" required checked', form)
    fields += re.findall(r'(?s)<select name="(\w+)">.*?value="(\d+)" selected', form)
    return html.unescape(target), {
        name: html.unescape(value) for name, value in fields if name != "submission"
    }


async def submit(web: httpx.AsyncClient, page: httpx.Response, typed: dict[str, str]) -> httpx.Response:
    target, fields = read_form(page)
    return await web.post(target, data=fields | typed)


async def check_refusal(
    web: httpx.AsyncClient, page: httpx.Response, typed: dict[str, str]
) -> httpx.Response:
    """Submit invalid input, and check that only the body of the response has it."""
    target, fields = read_form(page)
    refused = await submit(web, page, typed)
    assert read_notice(refused)[0] == "warn"
    assert read_form(refused) == (target, fields | typed)
    assert "<b>" not in refused.text
    assert not refused.history
    assert all(name.endswith("-session") for name in web.cookies)
    return refused


async def test_refused_confirm_can_be_corrected(web: httpx.AsyncClient, in_doubt: Case, world: World) -> None:
    typed = {"who": " ", "action": "confirm", "result.0": "desk", "note": NOTE}
    page = await check_refusal(web, await web.get(in_doubt.url), typed)
    assert page.status_code == 400
    page = await check_refusal(web, page, {"who": "cleo", "result.0": "NAME"})  # a placeholder
    assert await in_doubt.list_decisions() == []

    accepted = await submit(web, page, {"result.0": "desk"})
    assert [each.status_code for each in accepted.history] == [303]
    assert await in_doubt.list_decisions() == [("confirm", "cleo", "unverified")]
    assert world.things == {}


async def test_refused_hold_and_reopen_are_shown_again(web: httpx.AsyncClient, in_doubt: Case) -> None:
    """The worker refuses both, because the saga has no such step."""
    for query, typed in [
        ({"action": "hold", "is_forward": 1}, {"seconds": "7200"}),
        ({"action": "reopen"}, {}),
    ]:
        page = await web.get(build_url("/step", saga=in_doubt.id, step="missing#1", **query))
        await check_refusal(web, page, {"who": "cleo", "note": NOTE} | typed)


async def test_refused_rejection_and_undo_are_shown_again(
    web: httpx.AsyncClient, site: Site, world: World
) -> None:
    waiting, done = await site.start(world, "tell_world hello"), await site.start(world, "make_thing desk")
    await waiting.wait_for_approval()
    await done.handle.result()
    await check_refusal(web, await web.get(build_url("/undo", saga=done.id)), {"who": "cleo", "note": ""})

    page = await submit(web, await web.get(waiting.url), {"who": "cleo", "action": "reject"})
    assert (read_notice(page)[0], read_form(page)[1]["who"]) == ("warn", "cleo")
    await submit(web, page, {"action": "approve"})
    await waiting.handle.result()


async def test_refused_bulk_retry_and_disputed_resolve_are_shown_again(
    web: httpx.AsyncClient, site: Site, world: World
) -> None:
    """A refusal on the page that shows the lookup's disagreement leads back to the first form."""
    world.plan["unmake desk"] = ["refuse"] * 10
    case = await site.start(world, "make_thing desk", fail=True)
    await site.sagas.failure(case.handle)
    [link] = re.findall(r'href="(/retry[^"]+)"', (await web.get("/retry?tool=toy.make_thing")).text)
    await check_refusal(web, await web.get(html.unescape(link)), {"who": " ", "note": NOTE})

    target, _ = read_form(page := await web.get(case.url))
    question = await submit(web, page, {"who": "cleo", "action": "resolve", "note": "by phone"})
    assert "is_sure" in read_form(question)[0]
    shown_target, fields = read_form(await submit(web, question, {"note": ""}))
    assert (shown_target, fields["who"], fields["action"]) == (target, "cleo", "resolve")


async def test_stale_form_is_not_shown_again(web: httpx.AsyncClient, in_doubt: Case) -> None:
    target, fields = read_form(await web.get(in_doubt.url))
    typed = fields | {"who": "cleo", "action": "absent", "note": "by phone"}
    stale = await web.post(target.replace("seen=", "seen=earlier"), data=typed)
    assert [each.status_code for each in stale.history] == [303]
    assert read_form(stale) == (target, fields)
    assert await in_doubt.list_decisions() == []

    await web.post(target, data=typed)
    invalid = await web.post(target, data=typed | {"who": " "})
    assert invalid.status_code == 400
    assert 'class="decision"' not in invalid.text


async def test_stale_form_names_the_decision_that_came_first(
    web: httpx.AsyncClient, site: Site, world: World, in_doubt: Case
) -> None:
    waiting = await site.start(world, "tell_world hello")
    await waiting.wait_for_approval()
    for case, action, label in ((waiting, "approve", "approved"), (in_doubt, "waive", "waived")):
        page = await web.get(case.url)
        await submit(web, page, {"who": "cleo", "action": action, "note": "agreed"})
        tone, text = read_notice(await submit(web, page, {"who": "dora", "action": action, "note": "late"}))
        assert (tone, "cleo" in text, label in text) == ("warn", True, True)
    await waiting.handle.result()


async def test_repeated_submit_shows_the_result_of_the_first(web: httpx.AsyncClient, in_doubt: Case) -> None:
    """Two requests overlap, and a third follows them. The same values from another rendering are no repeat."""
    page = await web.get(in_doubt.url)
    typed = {"who": "cleo", "action": "confirm", "result.0": "desk", "submission": "first"}
    target, fields = read_form(page)
    post = partial(web.post, target, data=fields | typed, follow_redirects=False)
    answers = [*await asyncio.gather(post(), post()), await post()]
    assert len({answer.headers.get_list("set-cookie")[0] for answer in answers}) == 1
    assert read_notice(await web.get(answers[-1].headers["location"]))[0] == "good"
    assert read_notice(await submit(web, page, typed | {"submission": "second"}))[0] == "warn"
    assert await in_doubt.list_decisions() == [("confirm", "cleo", "unverified")]


async def test_form_of_an_ended_session_is_shown_again(web: httpx.AsyncClient, in_doubt: Case) -> None:
    page = await web.get(in_doubt.url)
    web.cookies.clear()
    page = await submit(web, page, {"who": "cleo", "action": "waive", "note": NOTE})
    assert (page.status_code, read_form(page)[1]["note"], await in_doubt.list_decisions()) == (403, NOTE, [])
    assert read_notice(await submit(web, page, {}))[0] == "good"


async def test_form_that_no_worker_answers_is_shown_again(
    sagas: Sagas, ledger_dsn: str, new_worker: NewWorker, world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("rescind.console._decisions._RESULT_TIMEOUT_SECONDS", 0.5)
    backend = Backend(connect_to(sagas.client), ledger_dsn, "default")
    async with run_console(backend) as config, open_client(config.url) as web:
        async with new_worker(workflows=[RunSteps]):
            case = await Site(config, sagas, ledger_dsn).start(world, "tell_world hello")
            await case.wait_for_approval()
        page = await submit(web, await web.get(case.url), {"who": "cleo", "action": "approve", "note": NOTE})
    await case.handle.terminate()
    assert (read_notice(page)[0], read_form(page)[1]["note"]) == ("warn", NOTE)


async def test_preview_ends_if_the_worker_is_frozen(
    sagas: Sagas, ledger_dsn: str, new_worker: NewWorker, world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Temporal still lists a frozen worker as a poller."""
    monkeypatch.setattr("rescind._operator._submit.recheck_unpolled_task_types", AsyncMock(return_value=[]))
    monkeypatch.setattr("rescind._operator._deadlines._PERIOD_SECONDS", 1)
    backend = Backend(connect_to(sagas.client), ledger_dsn, "default")
    async with run_console(backend) as config, open_client(config.url) as web:
        async with new_worker(workflows=[RunSteps]):
            case = await Site(config, sagas, ledger_dsn).start(world, "make_thing desk")
            await case.handle.result()
        assert (await web.get(build_url("/undo", saga=case.id))).status_code == 503


async def test_preview_of_an_undo_begins_with_the_compensation(
    web: httpx.AsyncClient, site: Site, world: World
) -> None:
    case = await site.start(world, "make_thing desk")
    await case.handle.result()
    compensation = get_compensation_name((await case.read()).effects[0].origin)
    steps = (await web.get(build_url("/undo", saga=case.id))).text.partition('aria-label="Steps to undo"')[2]
    assert compensation in steps.partition("</p>")[0]


async def test_request_without_a_form_id_is_redirected(web: httpx.AsyncClient, in_doubt: Case) -> None:
    refused = await submit(
        web, await web.get(in_doubt.url), {"form_id": "", "who": "cleo", "action": "waive"}
    )
    assert [each.status_code for each in refused.history] == [303]
    assert read_notice(refused)[0] == "warn"
