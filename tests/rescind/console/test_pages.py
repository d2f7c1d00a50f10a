"""The console's pages and decisions over HTTP, against real servers."""

import re
from collections.abc import AsyncIterator
from datetime import UTC, datetime
from types import SimpleNamespace

import httpx
import psycopg
import pytest
from psycopg.conninfo import make_conninfo
from temporalio.client import WorkflowExecutionStatus
from temporalio.testing import ActivityEnvironment

from rescind._core.ledger._operator_calls import OpenEffect
from rescind._core.ledger._report import build_report_from_ledger, strip_namespace
from rescind._core.ledger._results import EffectAddress
from rescind._core.protocol._cases import UnresolvedReason
from rescind._core.protocol._states import RecordState
from rescind._core.worker.runtime._origin import build_origin
from rescind._operator._formatting import format_headline
from rescind.cli import ExitCode, Stopped
from rescind.console._app import create_app
from rescind.console._backend import Backend
from rescind.console._forms import UnresolvedCase
from rescind.identity import OperatorPolicy
from rescind.ledger import Ledger, install
from tests.rescind.conftest import NewWorker
from tests.rescind.console.conftest import KEYS
from tests.rescind.console.site import (
    Site,
    connect_to,
    find_link,
    log_in,
    open_client,
    read_notice,
    run_console,
    submit,
)
from tests.rescind.console.workflows import RunSteps
from tests.rescind.encryption import vault
from tests.rescind.sagas import Sagas, eventually
from tests.rescind.test_console_forms import read_form
from tests.rescind.toy_world import MAKE_BLIND, MAKE_THING, World
from tests.support.databases import create_database

ANNA, BEN = "anna@example.com", "ben@example.com"


@pytest.fixture
async def web(site: Site) -> AsyncIterator[httpx.AsyncClient]:
    """Anna's browser."""
    async with open_client(site.config.url) as client:
        await log_in(client, await client.get("/"), ANNA)
        yield client


async def test_login_is_required(site: Site, world: World) -> None:
    """No page shows a saga before the login, to a user who is not an operator, or after another browser's login."""
    case = await site.start(world, "tell_world PLANTED")
    await case.wait_for_approval()
    async with open_client(site.config.url) as web, open_client(site.config.url) as other:
        for path in ("/", "/sagas", case.url, case.url.replace("/saga?id", "/undo?saga")):
            page = await web.get(path)
            assert case.handle.id not in page.text
            assert "code_challenge_method=S256" in find_link(page, "Continue")
        assert (await log_in(other, page, ANNA)).status_code == 400
        assert (await log_in(web, page, "stranger@example.com")).status_code == 403
        denied = await web.post(find_link(await web.get("/"), "Continue"), data={"action": "deny"})
        assert denied.status_code >= 400
        assert "PLANTED" in (await log_in(web, await web.get(case.url), ANNA)).text


async def test_decision_is_not_confirmed(site: Site, world: World, web: httpx.AsyncClient) -> None:
    """Another person's login, and the login of an operator outside the tool's group, approve nothing."""
    case = await site.start(world, "tell_world hello")
    await case.wait_for_approval()
    page = await log_in(web, await submit(web, await web.get(case.url), action="approve", who=BEN), BEN)
    assert f"logged in as {ANNA}" in read_notice(page)[1]
    async with open_client(site.config.url) as viewer:
        page = await log_in(viewer, await viewer.get(case.url), "viewer@example.com")
        page = await log_in(viewer, await submit(viewer, page, action="approve"), "viewer@example.com")
    assert "needs the group oncall" in read_notice(page)[1]
    assert await case.list_decisions() == []


async def test_form_that_is_refused_after_its_login_is_shown_again(
    site: Site, world: World, web: httpx.AsyncClient
) -> None:
    """Only the worker finds that the result lacks a field."""
    world.plan["make desk"] = ["lose_reply"]
    case = await site.start(world, "make_blind desk")
    await site.sagas.failure(case.handle)
    target, fields = read_form(await web.get(case.url))
    fields |= {"action": "confirm", "note": "by phone"}
    page = await log_in(web, await web.post(target, data=fields | {"result": '{"other": 1}'}), ANNA)
    assert (read_notice(page)[0], read_form(page)) == ("warn", (target, fields))
    assert await case.list_decisions() == []


async def test_rejected_step_is_among_the_steps(site: Site, world: World, web: httpx.AsyncClient) -> None:
    case = await site.start(world, "tell_world hello")
    await case.wait_for_approval()
    await log_in(web, await submit(web, await web.get(case.url), action="reject", note="too early"), ANNA)
    await site.sagas.failure(case.handle)
    steps = (await web.get(case.url)).text.partition('aria-label="Steps"')[2].partition("</ol>")[0]
    assert "tell_world#1" in steps
    assert f"rejected by {ANNA}: too early" in steps


@pytest.mark.release
async def test_decision_completed_on_another_replica_is_applied_once(
    site: Site, world: World, web: httpx.AsyncClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A decision that one replica received returns from its login to another. It is applied only once."""
    case = await site.start(world, "shout hello")
    await case.wait_for_approval()
    login = await submit(web, await web.get(case.url), action="approve")
    back = await web.post(find_link(login, "Continue"), data={"sub": ANNA}, follow_redirects=False)
    monkeypatch.setenv("RESCIND_KEYS", KEYS)
    backend = Backend(connect_to(site.sagas.client), site.dsn, site.sagas.client.namespace)
    transport, cookies = httpx.ASGITransport(create_app(site.config, backend)), dict(web.cookies)
    for tone in ("good", "warn"):
        async with httpx.AsyncClient(transport=transport, cookies=cookies, follow_redirects=True) as replica:
            assert read_notice(await replica.get(back.headers["location"]))[0] == tone
    await backend.close()
    assert await case.list_decisions() == [("approve", ANNA, "login")]


async def test_pages_decrypt_data_and_mask_sensitive_fields(site: Site, web: httpx.AsyncClient) -> None:
    """Requests, results, errors and previews are decrypted, and their sensitive values are masked."""
    waiting, stuck, done = [
        await site.track(await site.sagas.start(vault.Deposits.run, modes))
        for modes in (["approved"], ["plain", "conflict", "rejected"], ["plain"])
    ]
    await waiting.wait_for_approval()
    await site.sagas.failure(stuck.handle)
    await done.handle.result()
    expected = {
        "/": ("request", "conflict", "error"),
        waiting.url: ("request",),
        stuck.url: ("request", "result", "conflict", "error", "restoration"),
        find_link(await web.get(done.url), "Preview undo"): ("request",),
    }
    for url, kinds in expected.items():
        text = (await web.get(url)).text
        assert [kind for kind in kinds if f"PLANTED-{kind}" not in text] == []
        assert "•••" in text
        assert "HIDDEN" not in text


async def follow_undo(web: httpx.AsyncClient, page: httpx.Response) -> httpx.Response:
    """Reload the progress page, as a browser does, until the undo has ended or waits for approval."""
    while page.url.path == "/undo/progress" and page.is_success:
        page = await web.get(page.url)
    return page


@pytest.mark.release
async def test_undo_of_critical_step(site: Site, world: World, web: httpx.AsyncClient) -> None:
    """The undo waits for a second operator, and a repeated submission starts no other."""
    case = await site.start(world, "make_dear vault")
    await case.handle.result()
    preview = await web.get(find_link(await web.get(case.url), "Preview undo"))
    first = await submit(web, preview, note="refund")
    assert read_notice(await follow_undo(web, await log_in(web, first, ANNA))) == (
        "good",
        "The undo is waiting for a second approver.",
    )
    second = await log_in(web, await submit(web, preview, note="refund"), ANNA)
    assert "already running" in read_notice(second)[1]
    assert set(world.things) == {"vault"}
    async with open_client(site.config.url) as ben:
        page = await log_in(ben, await ben.get(case.url), BEN)
        await log_in(ben, await submit(ben, page, action="approve"), BEN)
    await eventually(lambda: not world.things, within=60)


@pytest.mark.release
async def test_undo_does_not_start_if_preview_is_stale(
    site: Site, world: World, web: httpx.AsyncClient
) -> None:
    """If another operator undoes a step during the login, the previewed undo does not start."""
    case = await site.start(world, "make_thing chair", "make_thing desk")
    await case.handle.result()
    page = await web.get(case.url)
    whole = await web.get(find_link(page, "Preview undo"))
    login = await submit(web, whole, note="all")
    async with open_client(site.config.url) as ben:
        part = await log_in(ben, await ben.get(find_link(page, "Preview undo of make_thing#1")), BEN)
        await follow_undo(ben, await log_in(ben, await submit(ben, part, note="one"), BEN))
    await eventually(lambda: "chair" not in world.things, within=60)
    assert "changed since the preview" in read_notice(await log_in(web, login, ANNA))[1]
    assert set(world.things) == {"desk"}


async def test_release_and_retry(site: Site, world: World, web: httpx.AsyncClient) -> None:
    """A forced release needs a login of its own. A retry does not, and a second one finds nothing to do."""
    world.plan["unmake desk"] = ["conflict"]
    case = await site.start(world, "make_thing desk", fail=True, locks=[f"rooms/{world.name}"])
    await site.sagas.failure(case.handle)
    page = await web.get(case.url)
    assert "has changed" in read_notice(await submit(web, page, form=1, note="safe", seen="earlier"))[1]
    await log_in(web, await submit(web, page, form=1, note="safe"), ANNA)
    assert await site.sagas.ledger.locks(name=f"rooms/{world.name}") == []
    assert [read_notice(await submit(web, page, action="retry"))[0] for _ in range(2)] == ["good", "warn"]
    assert world.things == {}
    assert await case.list_decisions() == [("force_release", ANNA, "login"), ("retry", ANNA, "unverified")]


async def test_keep_needs_a_note_and_a_login(site: Site, world: World, web: httpx.AsyncClient) -> None:
    case = await site.start(world, "make_thing desk", "tell_world hello")
    await case.wait_for_approval()
    page = await web.get(case.url)
    assert read_notice(await submit(web, page, form=1))[0] == "warn"
    page = await log_in(web, await submit(web, page, form=1, note="<b>ours</b>"), ANNA)
    assert read_notice(page)[0] == "good"
    assert "/decide" not in page.text
    assert "&lt;b&gt;ours" in page.text
    assert "resolved" not in page.text.partition('id="timeline"')[2]
    assert await case.list_decisions() == [("keep", ANNA, "login")]
    assert await site.sagas.status(case.handle) is WorkflowExecutionStatus.TERMINATED
    assert set(world.things) == {"desk"}


async def test_keyed_saga_is_found_by_cli_names_and_unknown_name_returns_404(
    site: Site, world: World, web: httpx.AsyncClient
) -> None:
    """The names that the CLI accepts lead to the page, and an unknown one does not."""
    case = await site.start(world, "tell_world hello", key="order-17")
    await case.wait_for_approval()
    for name in (case.handle.id, f"{case.handle.id}~order-17", strip_namespace(case.id)):
        assert (await web.get("/saga", params={"id": name})).url == case.url
    page = await web.get("/sagas", params={"q": f"{case.handle.id}~order-17"})
    assert (await web.get("/saga", params={"id": "missing\0"})).status_code == 404
    await log_in(web, await submit(web, page, action="approve"), ANNA)
    await case.handle.result()


@pytest.fixture
async def local(sagas: Sagas, ledger_dsn: str, new_worker: NewWorker) -> AsyncIterator[Site]:
    """A console and a worker without a policy."""
    backend = Backend(connect_to(sagas.client), ledger_dsn, "default")
    async with new_worker(workflows=[RunSteps]), run_console(backend) as config:
        yield Site(config, sagas, ledger_dsn)


@pytest.mark.release
@pytest.mark.parametrize("action", ["confirm", "absent"])
async def test_in_doubt_without_login(local: Site, world: World, action: str) -> None:
    """The form asks for a name, which the journal marks as unverified."""
    world.plan["make desk"] = ["lose_reply" if action == "confirm" else "fail"]
    case = await local.start(world, "make_blind desk")
    await local.sagas.failure(case.handle)
    fields = {"action": action, "result": '{"name": "desk"}' if action == "confirm" else ""}
    async with open_client(local.config.url) as web:
        page = await web.get(case.url)
        assert (await submit(web, page, **fields)).status_code == 400
        assert read_notice(await submit(web, page, **fields | {"who": "cleo", "result": "{"}))[0] == "warn"
        assert read_notice(await submit(web, page, **fields, who="cleo"))[0] == "good"
    assert world.things == {}
    assert await case.list_decisions() == [(action, "cleo", "unverified")]


async def test_no_result_in_time(local: Site, world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    """If the worker is slow or dead, the page says that the decision may still be applied."""
    world.plan["unmake desk"] = ["conflict", "held"]
    case = await local.start(world, "make_thing desk", fail=True)
    await local.sagas.failure(case.handle)
    async with open_client(local.config.url) as web:
        page = await web.get(case.url)
        with monkeypatch.context() as patch:
            patch.setattr("rescind.console._decisions._RESULT_TIMEOUT_SECONDS", 0.5)
            page_without_result = await submit(web, page, action="retry", who="cleo")
        assert "may still be applied" in read_notice(page_without_result)[1]
        world.release("unmake desk")
        await submit(web, page, action="retry", who="cleo")  # on a busy machine, the first was not sent
    await eventually(lambda: not world.things, within=60)


async def test_unexpected_error_returns_500_and_is_detailed_only_in_log(
    caplog: pytest.LogCaptureFixture,
) -> None:
    """The operator gets a page that explains the state, and only the log has the error."""

    async def fail():
        raise RuntimeError("PLANTED")

    async with run_console(Backend(fail, "", "default")) as config, open_client(config.url) as web:
        page = await web.get("/undo/progress", params={"saga": "one/a/run", "run": "0" * 32})
    assert page.status_code == 500
    assert "may have been applied" in page.text
    assert "PLANTED" not in page.text
    assert "PLANTED" in caplog.text


async def test_policy_without_login(local: Site, world: World) -> None:
    """The page shows commands instead of forms."""
    case = await local.start(world, "tell_world hello")
    await case.wait_for_approval()
    backend, policy = (
        Backend(connect_to(local.sagas.client), local.dsn, "default"),
        OperatorPolicy(people={"anna": {}}),
    )
    async with run_console(backend, policy=policy) as config, open_client(config.url) as web:
        page = await web.get("/saga", params={"id": case.id})
    assert "<form" not in page.text
    assert f"rescind approve {strip_namespace(case.id)} --step tell_world#1" in page.text
    await case.handle.cancel()
    await local.sagas.cancelled(case.handle)


async def refuse_connection():
    raise Stopped("Cannot reach the Temporal server.", ExitCode.UNREACHABLE)


FILL_SQL = """
set search_path = rescind;
set session_replication_role = replica;
insert into saga (id, state, started)
select (array['one', 'two'])[n % 2 + 1] || '/Bulk-' || n || '/run', 'committed', '2026-01-01'::date + n / 40
from generate_series(1, 120) as n;
insert into saga (id, state, n) values ('one/large/run', 'closed', 10000);
insert into effect (key, saga, seq, tool, state, restoration)
select 'large/run/step#' || n, 'one/large/run', array[n], 'tool', case n when 7000 then 'resolved' else 'undone' end,
    jsonb_build_object('grade', case n when 7000 then 'residue' else 'exact' end, 'detail', 'detail ' || n || '.')
from generate_series(1, 10000) as n;
insert into journal
select saga, seq[1], now(), 'undo_finish', jsonb_build_object('key', key, 'effect', '{"state": "undone"}'::jsonb), ''
from effect;
insert into saga (id, state, n) values ('one/partly/run', 'committed', 1);
insert into effect (key, saga, seq, tool, state, error)
values ('partly/run/step#1', 'one/partly/run', '{1}', 'tool', 'stuck', 'Zoë''s now');
insert into journal
values ('one/partly/run', 1, now(), 'undo_finish', '{"key": "partly/run/step#1", "effect": {"state": "stuck"}}', '');
insert into saga (id) values ('one/slow/run');
insert into stall (saga, kind, problem, action) values ('one/slow/run', 'stalled', 'no worker polls', 'start one');
insert into purged_saga values ('one/old/run', 'committed', true, now(), now(), 1, '');
update effect set stage = stage_of(effect);
select index_saga(s) from saga as s;
"""


@pytest.fixture(scope="module")
async def filled(stack_environment: dict[str, str]) -> AsyncIterator[tuple[httpx.AsyncClient, str]]:
    """A console that started before its ledger was installed, and whose Temporal server is down."""
    admin_dsn, dsn = create_database(stack_environment)
    dsn = make_conninfo(dsn, options="-c statement_timeout=120s")  # for the saga of 10,000 steps
    async with (
        run_console(Backend(refuse_connection, dsn, "default")) as config,
        open_client(config.url) as web,
    ):
        assert (await web.get("/")).status_code == 503
        install(admin_dsn, workers=["rescind_ledger_worker"])
        with psycopg.connect(admin_dsn) as admin:
            admin.execute(FILL_SQL)
        yield web, dsn


@pytest.mark.parametrize(
    ("query", "expected"),
    [
        ({"q": "Bulk-"}, {f"Bulk-{n}" for n in range(1, 121)}),
        ({"q": " Bulk-12"}, {"Bulk-12", "Bulk-120"}),
        ({"q": "LK-12"}, {"Bulk-12", "Bulk-120"}),
        ({"q": "%"}, set()),
        ({"scope": "all"}, {"large", "partly", "slow", *(f"Bulk-{n}" for n in range(1, 121))}),
        ({"scope": "unfinished"}, {"partly", "slow"}),
        ({"scope": "closed"}, {"large"}),
        ({"status": "done", "since": "2026-01-02", "tool": ""}, {f"Bulk-{n}" for n in range(40, 121)}),
        ({"q": "Bulk-12", "status": "done"}, {"Bulk-12", "Bulk-120"}),
        ({"q": "LK-", "status": "done", "since": "2026-01-02"}, {f"Bulk-{n}" for n in range(40, 121)}),
        ({"q": "art", "scope": "unfinished"}, {"partly"}),
        ({"q": "Bulk-", "scope": "unfinished"}, set()),
        ({"tool": "tool", "until": "0s"}, {"large", "partly"}),
    ],
)
async def test_paginated_listing_shows_each_matching_saga_once(
    filled: tuple[httpx.AsyncClient, str], query: dict[str, str], expected: set[str]
) -> None:
    """The pages list each match once, across namespaces and among sagas with the same start time."""
    pages = [await filled[0].get("/sagas", params=query)]
    while "Next page" in pages[-1].text:
        pages.append(await filled[0].get(find_link(pages[-1], "Next page")))
    names = [name for page in pages for name in re.findall(r'href="/saga\?[^"]*">([^<]*)', page.text)]
    # The test of an undecryptable case adds `slow~secret`.
    assert sorted(name for name in names if name != "slow~secret") == sorted(expected)


@pytest.mark.release
async def test_large_saga_page_is_paginated_and_shows_overall_outcome(
    filled: tuple[httpx.AsyncClient, str],
) -> None:
    """The page stays small, and agrees with `show` about an outcome that depends on a step it does not list."""
    web, dsn = filled
    page = await web.get("/saga?id=one/large/run")
    async with Ledger(dsn) as ledger:
        report = build_report_from_ledger(await ledger.show("one/large/run"))
    assert report.outcome == "left"
    assert format_headline(report) in page.text
    assert "detail 7000." in page.text
    assert len(page.text) < 150_000
    assert "detail 10000." in (await web.get(find_link(page, "Last steps"))).text
    assert ">step#9900<" not in page.text
    assert ">step#9900<" in (await web.get(find_link(page, "Earlier events"))).text


async def test_search_by_id_lists_the_newest_first(filled: tuple[httpx.AsyncClient, str]) -> None:
    page = await filled[0].get("/sagas?q=Bulk-12")
    assert re.findall(r">(Bulk-\d+)<", page.text) == ["Bulk-120", "Bulk-12"]


async def test_search_asks_for_keys_only_if_it_lacks_them(
    site: Site, world: World, filled: tuple[httpx.AsyncClient, str]
) -> None:
    await (await site.start(world, "make_thing desk", reference="Order 7")).handle.result()
    async with (
        run_console(Backend(refuse_connection, site.dsn, "default")) as config,
        open_client(config.url) as keyless,
    ):
        pages = [await web.get("/sagas?q=nothing") for web in (keyless, filled[0])]
    assert ["RESCIND_KEYS" in page.text for page in pages] == [True, False]


async def test_stuck_partial_undo(filled: tuple[httpx.AsyncClient, str]) -> None:
    """The list does not call a committed saga done while one of its steps needs an operator."""
    assert ">needs a person<" in (await filled[0].get("/sagas?q=partly")).text


async def test_undecryptable_case_is_named_and_hides_no_other_cases(
    filled: tuple[httpx.AsyncClient, str],
) -> None:
    """A case that cannot be decrypted is named, and hides neither other cases nor the saga that shares its prefix."""
    web, dsn = filled
    saga = "one/slow/run~secret"
    shown = {"step": "pay#1", "workflow": "slow", "tool": "pay", "request": "PLANTED"}
    async with Ledger(dsn, keys=KEYS) as ledger:
        at = EffectAddress(saga=saga, epoch=0, key="slow/run~secret/pay#1", seq=(1,))
        await ledger.ask(at, run="run", digest="digest", people=1, seconds=600, shown=shown)
    start = (await web.get("/")).text
    for expected in ("slow~secret", "key &#39;console&#39;", "no worker polls", "Zoë&#39;s now"):
        assert expected in start
    assert "waits for approval" in (await web.get("/sagas?q=slow")).text
    assert (await web.get("/saga?id=one/slow/run")).status_code == 200
    assert (await web.get("/saga", params={"id": saga})).status_code == 503


async def test_stalled_and_purged_sagas(filled: tuple[httpx.AsyncClient, str]) -> None:
    web = filled[0]
    for path in ("/", "/saga?id=slow"):
        assert "no worker polls" in (await web.get(path)).text
    for path in ("/saga?id=one/old/run", "/sagas?q=old"):
        assert "was purged" in (await web.get(path)).text


async def test_whole_id_is_found_with_a_filter_beyond_the_newest_sagas(
    filled: tuple[httpx.AsyncClient, str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("rescind.console._lists._RECENT_SAGAS_SEARCHED", 5)
    assert ">Bulk-13<" in (await filled[0].get("/sagas?q=Bulk-13&status=done")).text


async def test_no_reload_empties_a_search_or_a_decision(filled: tuple[httpx.AsyncClient, str]) -> None:
    for path in ("/sagas", "/saga?id=partly"):
        assert 'http-equiv="refresh"' not in (await filled[0].get(path)).text, path


async def test_invalid_filters_and_forms_are_rejected(filled: tuple[httpx.AsyncClient, str]) -> None:
    for query in ("since=yesterday", "status=lost"):
        assert (await filled[0].get(f"/sagas?{query}")).status_code == 400
    assert (await filled[0].post("/retry?tool=tool", data={"who": "cleo"})).status_code == 403


async def test_temporal_is_down(filled: tuple[httpx.AsyncClient, str]) -> None:
    page = await filled[0].get("/undo?saga=one/Bulk-2/run")
    assert page.status_code == 503
    assert (await filled[0].get(find_link(page, "Back to the saga"))).status_code == 200


@pytest.mark.parametrize("tool", [MAKE_BLIND, MAKE_THING])
def test_step_in_doubt_is_offered_only_a_lookup_that_it_has(tool) -> None:
    origin = ActivityEnvironment().run(build_origin, tool).model_dump(mode="json")
    effect = OpenEffect(
        "order/run/make#1",
        (1,),
        tool.name,
        1,
        {},
        None,
        RecordState.IN_DOUBT,
        UnresolvedReason.IN_DOUBT,
        datetime.now(UTC),
        None,
        0,
        origin=origin,
    )
    offered = dict(UnresolvedCase(SimpleNamespace(id="n/order/run"), effect).actions)
    assert offered.keys() == {"confirm", "absent", "resolve", "waive"} | ({"retry"} if tool.lookup else set())
