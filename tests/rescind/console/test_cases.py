"""The start page and `unresolved` sum up an outage, and the console's actions end it."""

import asyncio
import json
import re
import shlex
from collections.abc import AsyncIterator
from typing import get_args

import httpx
import pytest

from rescind._operator._cases import CaseKind, group_cases, list_cases
from rescind.cli import create_operator_app
from rescind.console._backend import Backend
from rescind.ledger import Ledger, install
from tests.rescind.adapters.steps.app import get_outcome
from tests.rescind.cli.test_pivot import DeclinedError, Order, views
from tests.rescind.cli.views import Views
from tests.rescind.console.seed import seed_cases
from tests.rescind.console.site import (
    Site,
    find_link,
    log_in,
    open_client,
    read_notice,
    run_console,
    submit,
    submit_bulk,
)
from tests.rescind.console.test_pages import ANNA, refuse_connection
from tests.rescind.namespaces import new_namespace
from tests.rescind.toy_world import MAKE_DEDUPLICATED, World
from tests.support.application import LEDGER_LOGIN
from tests.support.commands import invoke_async
from tests.support.databases import create_database

__all__ = ["views"]

KINDS = get_args(CaseKind)
OUTAGE = 55
ALL_EFFECTS = ["reserve", "label", "ship", "capture"]


@pytest.fixture(scope="module")
async def seeded(stack_environment: dict[str, str]) -> AsyncIterator[tuple[httpx.AsyncClient, str]]:
    """A mail outage, and one case of each kind in another namespace. Temporal is down."""
    admin_dsn, dsn = create_database(stack_environment)
    install(admin_dsn, workers=[LEDGER_LOGIN])
    seed_cases(admin_dsn, "one", "mail", "failed", OUTAGE)
    for kind in KINDS:
        seed_cases(admin_dsn, "two", "pay", kind)
    async with (
        run_console(Backend(refuse_connection, dsn, "default")) as config,
        open_client(config.url) as web,
    ):
        yield web, dsn


async def test_summary_counts_each_case_of_the_ledgers_lists_once(
    seeded: tuple[httpx.AsyncClient, str],
) -> None:
    async with Ledger(seeded[1]) as ledger:
        cases, desk = await list_cases(ledger), await ledger.desk()
        others = {each.saga for each in (*await ledger.gates(), *await ledger.list_stalls())}
    assert sorted(case.saga for case in cases) == sorted({saga.id for saga in desk} | others)
    assert {(saga.id, saga.effects[0].since) for saga in desk} <= {(case.saga, case.since) for case in cases}
    outage, *singles = group_cases(cases)
    assert (len(outage.cases), outage.verb, outage.deadline) == (OUTAGE, "resume", outage.cases[0].deadline)
    assert {each.kind: each.cases[0].saga for each in singles} == {
        kind: f"two/pay-{kind}-1/run" for kind in KINDS
    }
    assert {each.kind for each in singles if each.deadline} == {"failed", "incomplete", "held", "approval"}


async def test_outage_is_one_row_whose_pages_have_each_case(seeded: tuple[httpx.AsyncClient, str]) -> None:
    web = seeded[0]
    start = await web.get("/")
    assert f"{OUTAGE + len(KINDS)} open cases" in start.text
    linked = set(re.findall(r'href="/saga\?[^"]*">([^<]*-\d+)<', start.text))
    assert linked == {"mail-failed-1", *(f"pay-{kind}-1" for kind in KINDS)}
    row = find_link(start, "mail")
    pages = [(await web.get(f"{row}&page={number}")).text for number in (1, 99)]
    assert re.findall(r">mail-failed-(\d+)<", "".join(pages)) == [str(n + 1) for n in range(OUTAGE)]
    assert ("page=2" in pages[0], "http-equiv" in pages[0]) == (True, False)
    assert (await web.get(f"{row}&page=0")).status_code == 400


async def test_only_a_saga_past_its_pivot_says_that_it_goes_forward(
    seeded: tuple[httpx.AsyncClient, str],
) -> None:
    pages = [await seeded[0].get(f"/saga?id=pay-{kind}-1") for kind in ("failed", "unfinished", "stuck")]
    assert ['id="direction"' in page.text for page in pages] == [True, True, False]


async def test_unresolved_sums_up_and_filters_without_temporal(seeded: tuple[httpx.AsyncClient, str]) -> None:
    app = create_operator_app(refuse_connection, ledger=lambda: seeded[1], command="rescind", help="")
    text = (await invoke_async(app, "unresolved")).out
    assert text.splitlines()[1].split()[:2] == [str(OUTAGE), "mail:"]
    assert (text.count("rescind resume --tool=mail"), text.count("rescind confirm mail-")) == (1, 1)
    listed = json.loads(
        (await invoke_async(app, "unresolved", "--tool=pay", f"--limit={len(KINDS)}", "--json")).out
    )
    assert {each["saga"] for each in listed} == {f"pay-{kind}-1/run" for kind in KINDS if kind != "approval"}
    assert {(each["namespace_id"], each["namespace"]) for each in listed} == {("two", None)}
    assert sum(bool(step["expires"]) for each in listed for step in each["steps"]) == 3
    codes = [
        (await invoke_async(app, "unresolved", "--check", "--tool", tool)).code for tool in ("ship", "male")
    ]
    assert codes == [0, 2]


@pytest.mark.parametrize("text", ["", "pay-", "-1"])
async def test_tab_open_has_every_saga_with_a_case(seeded: tuple[httpx.AsyncClient, str], text: str) -> None:
    page = await seeded[0].get("/sagas", params={"scope": "unfinished", "tool": "pay", "q": text})
    assert set(re.findall(r">pay-(\w+)-1<", page.text)) == set(KINDS)


@pytest.mark.parametrize("command", ["unresolved", "list", "approvals"])
async def test_listing_says_on_stderr_when_it_is_cut(
    seeded: tuple[httpx.AsyncClient, str], command: str
) -> None:
    app = create_operator_app(refuse_connection, ledger=lambda: seeded[1], command="rescind", help="")
    cut, whole = [await invoke_async(app, command, "--json", f"--limit={limit}") for limit in (1, 999)]
    assert (cut.code, len(json.loads(cut.out)) <= 1) == (0, True)
    assert [bool(re.search("--limit|--after", each.err)) for each in (cut, whole)] == [True, False]


async def test_missing_step_is_a_usage_error_with_commands_even_without_temporal(
    seeded: tuple[httpx.AsyncClient, str],
) -> None:
    app = create_operator_app(refuse_connection, ledger=lambda: seeded[1], command="shop", help="")
    for words, suggested in {
        "retry pay-stuck-1": "shop retry pay-stuck-1/run 'pay#1'",
        "retry pay-stuck-1 --dry-run": "shop retry pay-stuck-1/run 'pay#1'",
        "retry pay-failed-1": "shop resume pay-failed-1/run",
        "retry pay-in_doubt-1": "shop absent pay-in_doubt-1/run 'pay#1'",
        "retry pay-held-1": "shop hold pay-held-1/run 'pay#1' --for 0",
        "retry pay-unfinished-1": "rescind keep pay-unfinished-1",
        "retry pay-approval-1": "shop show pay-approval-1/run",
        "retry nothing": "shop unresolved",
        "waive pay-stuck-1 --note=stays": "shop waive pay-stuck-1/run 'pay#1' --note REASON",
        "hold pay-failed-1 --for=1h": "shop hold pay-failed-1/run 'pay#1' --for 30m",
        "reopen pay-disputed-1 --note=wrong": "shop reopen pay-disputed-1/run 'pay#1' --note REASON",
    }.items():
        result = await invoke_async(app, *words.split())
        printed = [shlex.split(line) for line in result.err.splitlines() if line.startswith("  ")]
        assert (result.code, result.out, shlex.split(suggested) in printed) == (2, "", True), result.err


async def select(web: httpx.AsyncClient, tool: str, *names: str) -> httpx.Response:
    """Open a row, tick these sagas and press the button."""
    table = (await web.get(find_link(await web.get("/"), tool))).text
    fields = dict(re.findall(r'name="(namespace|tool|kind|is_selection)" value="([^"]*)"', table))
    boxes = {
        name: value for value, name in re.findall(r'value="(\w+)" aria-label="Select \S+ of ([^"]*)', table)
    }
    [action] = re.findall(r'<form action="([^"]*)"', table)
    return await web.get(action, params={**fields, "case": [boxes[name] for name in names]})


async def fail_capture(views: Views, number: str) -> Order:
    order = await Order.start(views, number, capture=DeclinedError("the provider is away"))
    await order.wait_for_alert("confirm")
    return order


async def test_resume_reaches_only_the_previewed_sagas_and_each_once(views: Views) -> None:
    web, orders = views.web, await asyncio.gather(*(fail_capture(views, f"bulk-{n}") for n in range(2)))
    row = await web.get(find_link(await web.get("/"), "Preview resume"))
    assert read_notice(await select(web, "capture_funds"))[0] == "warn"
    await submit_bulk(web, await select(web, "capture_funds", orders[1].handle.id))
    assert (await get_outcome(orders[1].handle), orders[0].effects) == (None, ALL_EFFECTS[:-1])

    late = await fail_capture(views, "bulk-late")
    assert [read_notice(await submit_bulk(web, row))[0] for _ in range(2)] == ["good", "good"]
    assert (await get_outcome(orders[0].handle), late.effects) == (None, ALL_EFFECTS[:-1])

    preview = await web.get(find_link(await late.open_page(), "Preview resume"))
    assert [read_notice(await submit(web, preview, who="anna"))[0] for _ in range(2)] == ["good", "warn"]
    assert await get_outcome(late.handle) is None
    assert [order.effects for order in (*orders, late)] == [ALL_EFFECTS] * 3


async def test_terminated_saga_resumes_after_a_preview_with_the_reason(views: Views) -> None:
    order = await fail_capture(views, "stopped-1")
    await order.handle.terminate(reason="a stolen card")
    await views.sweep()
    await order.wait_for_alert("keep")
    assert "<form" not in (await views.web.get("/resume?tool=capture_funds")).text
    preview = await views.web.get(find_link(await order.open_page(), "Preview resume"))
    assert "a stolen card" in preview.text
    assert read_notice(await submit(views.web, preview, who="anna"))[0] == "good"
    await views.app.client.get_workflow_handle(order.handle.id).result()
    assert order.effects == ALL_EFFECTS
    assert "resumed" in (await order.open_page()).text.partition('id="timeline"')[2]


async def test_printed_command_works_for_another_namespace(
    views: Views, monkeypatch: pytest.MonkeyPatch
) -> None:
    order = await fail_capture(views, "foreign-1")
    monkeypatch.setenv("TEMPORAL_NAMESPACE", await new_namespace(views.app.address, "other"))
    lines = (await views.run("unresolved")).out.splitlines()
    assert views.app.namespace in lines[1]
    [(variable, _, *words)] = [
        shlex.split(line) for line in lines if f"rescind resume {order.handle.id}" in line
    ]
    monkeypatch.setenv(*variable.split("="))
    assert (await views.run(*words, "--yes")).code == 0
    assert (await get_outcome(order.handle), order.effects) == (None, ALL_EFFECTS)


async def test_with_a_login_a_selection_is_retried_but_not_resumed(site: Site, world: World) -> None:
    world.plan.update({"unmake a": ["fail"] * 3, "unmake b": ["fail"] * 3})
    cases = [await site.start(world, f"make_thing {name}", fail=True) for name in "ab"]
    await asyncio.gather(*(site.sagas.failure(case.handle) for case in cases))
    async with open_client(site.config.url) as web:
        await log_in(web, await web.get("/"), ANNA)
        preview = await select(web, "toy.make_thing", cases[1].handle.id)
        as_resume = httpx.Response(200, text=preview.text.replace("/retry?", "/resume?"))
        assert (await submit_bulk(web, as_resume)).status_code == 403
        assert read_notice(await submit_bulk(web, preview))[0] == "good"
    assert set(world.things) == {"a"}


@pytest.mark.parametrize("decision", ["approve", "resume"])
async def test_resume_needs_the_login_of_an_approver(site: Site, world: World, decision: str) -> None:
    world.plan["make b"], pivot = ["refuse"], MAKE_DEDUPLICATED.name
    case = await site.start(world, f"{pivot.removeprefix('toy.')} a", "make_thing b", pivot=pivot)
    await case.wait_for_approval()
    if decision == "resume":
        await case.handle.terminate()
    for name, tone in (("viewer@example.com", "warn"), (ANNA, "good")):
        assert set(world.things) == {"a"}
        async with open_client(site.config.url) as web:
            page = await log_in(web, await web.get(case.url), name)
            assert "<form" not in (await web.get("/resume?tool=toy.make_thing")).text.partition("<main")[2]
            preview = await web.get(find_link(page, "Preview resume"))
            assert read_notice(await log_in(web, await submit(web, preview), name))[0] == tone
    await site.sagas.client.get_workflow_handle(case.handle.id).result()
    assert (set(world.things), await case.list_decisions()) == ({"a", "b"}, [(decision, ANNA, "login")])
