"""How declared tools behave with lost responses, later versions, commands and text that looks like code."""

import asyncio
import json
import os
import sys
from contextlib import AsyncExitStack
from pathlib import Path

import pytest
from temporalio.exceptions import ApplicationError

from rescind import Grade, RecordState
from rescind.evidence import NothingHappened, Refused
from rescind.mcp._roots import Roots
from rescind.mcp._upstream_source import _Hooks
from rescind.mcp.declarations import DeclaredTools
from rescind.testing import check_tool
from tests.rescind.mcp.declarations.crm import Crm
from tests.rescind.mcp.declarations.support import Connection, get_failure, open_steps
from tests.rescind.mcp.proxies import connect
from tests.rescind.tools.clocks import pause_loop_clock

NO_APPLIED = ("    applied: $after.name == request.name\n", "")
EXISTS = (
    "    find:",
    "    exists: {tool: get_contact, arguments: {id: $result.id}, absent: Error executing}\n    find:",
)
ASYNCHRONOUS = ("synchronous: true", "synchronous: false")


@pytest.fixture
async def crm():
    crm = Crm()
    await crm.reset()
    async with connect(crm.server, mode="auto") as client:
        crm.connection = Connection(client)
        yield crm
        crm.resume.set()


@pytest.fixture
async def declare(crm, tmp_path, admin_dsn):
    """Returns steps for the declaration with some of its text replaced."""
    async with AsyncExitStack() as stack:

        async def declare(*replacements, **options):
            tools = DeclaredTools(await crm.load(tmp_path, *replacements), crm.connection, **options)
            return await stack.enter_async_context(open_steps(tools, admin_dsn))

        yield declare


@pytest.mark.parametrize("replacements", [[], [NO_APPLIED], [ASYNCHRONOUS]])
async def test_declared_tool_passes_conformance_checks(replacements, crm, declare, admin_dsn) -> None:
    tool = (await declare(*replacements)).tools["rename"]
    request = tool.request_type(id=1, name="Bob")
    (await check_tool(tool, request, crm, ledger=admin_dsn)).require()


async def test_conformance_checks_detect_wrong_undo(crm, declare, admin_dsn) -> None:
    tool = (await declare(("name: $before.name", "name: $request.name"))).tools["rename"]
    assert (await check_tool(tool, tool.request_type(id=1, name="Bob"), crm, ledger=admin_dsn)).failed


async def test_undo_with_another_data_id_changes_nothing(crm, declare) -> None:
    ours, theirs = await declare(data_id="live"), await declare(data_id="test")
    step = await ours.run("rename", id=1, name="Bob")
    object.__setattr__(step.tool, "system", theirs.tools["rename"].system)
    assert "live" in str(await get_failure(step.undo()))
    assert await crm.snapshot() == {1: ("Bob", "")}


async def test_find_recovers_a_lost_result(crm, declare) -> None:
    steps = await declare()
    crm.connection.lose_response("createContact")
    step = await steps.run("createContact", name="Bob")
    assert await crm.snapshot() == {1: ("Ada", ""), 2: ("Bob", step.call.key)}
    assert (await step.undo()).grade is Grade.EXACT
    assert list(crm.contacts) == [1]


@pytest.mark.parametrize(("field", "replacements"), [("name", []), ("note", []), ("note", [EXISTS])])
async def test_undo_of_edited_contact_conflicts_and_keeps_it(field, replacements, crm, declare) -> None:
    """An edit of the note hides the contact from `find`."""
    steps = await declare(*replacements)
    step = await steps.run("createContact", name="Bob")
    setattr(crm.contacts[2], field, "edited")
    [preview] = await steps.preview(step)
    assert (await get_failure(step.undo())).type == preview.status.title() == "Conflict"
    assert list(crm.contacts) == [1, 2]


async def test_caller_value_for_rule_supplied_argument_is_rejected(crm, declare) -> None:
    step = (await declare(transparent=True)).create("createContact", name="Bob", note="call on Monday")
    assert ((await step.run_and_settle()).state, list(crm.contacts)) == (RecordState.ABSENT, [1])


@pytest.mark.parametrize("replacements", [[], [("    acts_on: $request.id\n", "")]], ids=["acts_on", "reads"])
async def test_undo_conflicts_with_newer_changes_despite_equal_state(replacements, crm, declare) -> None:
    steps = await declare(*replacements)
    await crm.create_contact("Cy")
    unrelated = await steps.run("rename", id=2, name="Dee")
    first, *_ = [await steps.run("rename", id=1, name=name) for name in "BCB"]
    assert (await get_failure(first.undo())).type == "Conflict"
    await unrelated.undo()
    assert [contact.name for contact in crm.contacts.values()] == ["B", "Cy"]


@pytest.mark.parametrize(
    ("replacements", "name", "arguments", "state"),
    [
        ([], "createContact", {"name": ""}, RecordState.ABSENT),
        ([ASYNCHRONOUS], "createContact", {"name": ""}, RecordState.IN_DOUBT),
        ([], "rename", {"id": 1, "name": "fails afterwards"}, RecordState.APPLIED),
        ([NO_APPLIED], "rename", {"id": 1, "name": "fails afterwards"}, RecordState.IN_DOUBT),
    ],
    ids=["clean", "asynchronous", "recognized", "unrecognized"],
)
async def test_failed_call_is_absent_only_with_proof(
    replacements, name, arguments, state, crm, declare
) -> None:
    result = await (await declare(*replacements)).create(name, **arguments).run_and_settle()
    assert (result.state, crm.connection.calls.count(name)) == (state, 1)


async def test_call_that_is_still_running_at_its_timeout_is_in_doubt(crm, declare) -> None:
    step = (await declare(("acts_on: $request.id", "timeout: 1"))).create("rename", id=1, name="slow")
    with pause_loop_clock():
        running = asyncio.create_task(step.run_and_settle())
        await crm.held.wait()
    assert ((await running).state, crm.connection.calls.count("rename")) == (RecordState.IN_DOUBT, 1)


async def test_failed_read_after_call_does_not_prove_absence(crm, declare) -> None:
    def disconnect() -> None:
        raise NothingHappened("cannot connect")

    step = (await declare()).create("rename", id=1, name="Bob")
    crm.connection.after["rename"] = lambda: crm.connection.after.update(get_contact=disconnect)
    await step.run_with_retries()
    await step.undo()
    assert crm.contacts[1].name == "Ada"


async def test_success_without_expected_state_is_not_a_no_op(declare) -> None:
    """The reads may be looking at the wrong resource."""
    step = await (await declare()).run("rename", id=1, name="ignored")
    assert (await step.get_record()).changed
    assert (await get_failure(step.undo())).type == "Conflict"


@pytest.mark.parametrize("replacements", [[NO_APPLIED], [NO_APPLIED, ASYNCHRONOUS]])
async def test_undo_of_confirmed_but_unobserved_write_is_unverified(replacements, crm, declare) -> None:
    step = await (await declare(*replacements)).run("rename", id=1, name="ignored")
    assert (await step.get_record()).changed
    assert ((await step.undo()).grade, crm.connection.calls.count("rename")) == (Grade.UNVERIFIED, 1)


UNDO = "- tool: rename\n        arguments: {id: $request.id, name: $before.name}"


@pytest.mark.parametrize(
    "undo",
    [
        "- run: [echo, $before.name]",
        "- {when: $after.name, run: [echo, $after.name, $before.name]}",
        "- run: [no-such-program]",
        "- {tool: rename, arguments: {id: $request.id, name: \"$split(before.name, 'x')[0]\"}}",
        "- {when: $!(before.name), tool: delete_contact, arguments: {id: $request.id}}",
    ],
    ids=["too long", "too long in part", "no program", "null argument", "no action"],
)
async def test_write_is_not_sent_if_undo_cannot_be_built(undo, crm, declare) -> None:
    crm.contacts[1].name = "x" * 2_200_000
    result = await (await declare((UNDO, undo))).create("rename", id=1, name="Bob").run_and_settle()
    assert (result.state, crm.connection.calls) == (RecordState.ABSENT, ["get_contact"])


async def test_undo_with_other_roots_changes_nothing(crm, declare) -> None:
    roots = Roots(["file:///a"], are_used=True)
    steps = await declare(proxy=_Hooks(roots))
    step = await steps.run("rename", id=1, name="Bob")
    roots.uris, roots.are_used = ["file:///b"], False  # a new server process, which has not asked yet
    [preview] = await steps.preview(step)
    await get_failure(step.undo())
    assert (preview.status, crm.contacts[1].name) == ("blocked", "Bob")


async def test_undo_works_if_the_server_asks_later_for_the_same_roots(crm, declare) -> None:
    roots, name = Roots(["file:///a", "file:///b"]), crm.contacts[1].name
    step = await (await declare(proxy=_Hooks(roots))).run("rename", id=1, name="Bob")
    roots.uris, roots.are_used = ["file:///b", "file:///a"], True
    await step.undo()
    assert crm.contacts[1].name == name


async def test_a_repeated_write_holds_no_resources(declare) -> None:
    """Otherwise the ledger would report a conflict for the first one's undo."""
    steps = await declare(NO_APPLIED, transparent=True)
    records = [await (await steps.run("rename", id=1, name="Bob")).get_record() for _ in range(2)]
    assert [bool(record.before["resources"]) for record in records] == [True, False]


async def test_failed_undo_is_previewed_as_blocked(declare) -> None:
    steps = await declare(("name: $before.name", "name: ignored"))
    step = await steps.run("rename", id=1, name="Bob")
    await get_failure(step.undo())
    [preview] = await steps.preview(step)
    assert (preview.status, "rescind retry" in preview.reason) == ("blocked", True)


async def test_guard_rejection_prevents_call(crm, declare) -> None:
    async def guard(call) -> None:
        raise Refused(f"abandoned {call.request.name}")

    result = await (await declare(guard=guard)).create("rename", id=1, name="Bob").run_and_settle()
    assert (result.state, result.why, crm.contacts[1].name) == (RecordState.ABSENT, "abandoned Bob", "Ada")


@pytest.mark.parametrize(
    ("select", "state"), [("$value.nmae", "absent"), ("$value.nick || value.name", "applied")]
)
async def test_path_without_schema_is_checked_before_write(select, state, crm, declare) -> None:
    steps = await declare(("tool: get_contact", "tool: export_contact"), ("$value.name", select))
    result = await steps.create("rename", id=1, name="Bob").run_and_settle()
    assert (result.state, crm.contacts[1].name) == (state, "Bob" if state == "applied" else "Ada")


async def test_dollar_signs_stay_text(crm, declare, monkeypatch) -> None:
    monkeypatch.setenv("CRM_TEAM", "$team")
    variables = ("version: 1", "vars: {team: {env: CRM_TEAM}}")
    await (await declare(("{note: $key}\n", "{note: $$5 off}\n"))).run("createContact", name="$key")
    await (await declare(variables, ("{note: $key}\n", "{note: $vars.team}\n"))).run(
        "createContact", name="$$"
    )
    assert list((await crm.snapshot()).values())[1:] == [("$key", "$5 off"), ("$$", "$team")]


NEXT_VERSION = ("version: 1", "version: 2")
OTHER_READS = ("select: $value.name", "select: $value.note")


@pytest.mark.parametrize(
    ("written", "loaded", "can_undo"),
    [
        ([("name: $before.name", "name: $request.name")], [NEXT_VERSION], True),
        ([], [NEXT_VERSION, OTHER_READS], False),
        ([], [OTHER_READS], False),
        ([NEXT_VERSION], [], False),
    ],
    ids=["corrected undo", "other reads", "other reads in the same version", "older version"],
)
async def test_undo_with_another_version(written, loaded, can_undo, crm, declare) -> None:
    step = await (await declare(*written)).run("rename", id=1, name="Bob")
    later = await declare(*loaded)
    step.tool, step.runtime = later.tools["rename"], later.runtime
    [preview] = await later.preview(step)
    try:
        await step.undo()
    except ApplicationError as error:
        assert "version" in error.message  # noqa: PT017  (only some cases fail)
    expected = ("ready", RecordState.UNDONE, "Ada") if can_undo else ("blocked", RecordState.STUCK, "Bob")
    assert (preview.status, await step.get_state(), crm.contacts[1].name) == expected


@pytest.mark.parametrize(
    ("name", "separator", "is_passed"),
    [
        ("a b; touch x $(touch x) `touch x` * ~", [], True),
        ("--help", [], False),
        ("--help", ["--"], True),
        ("\0", [], False),
    ],
)
async def test_data_is_one_literal_argument(name, separator, is_passed, crm, declare, tmp_path: Path) -> None:
    record = "import json, sys; json.dump(sys.argv[1:], open('arguments', 'w'))"
    command = json.dumps([sys.executable, "-ISc", record, *separator, "$request.name"])
    steps = await declare(
        ("    state:", f"    before: {{seen: {{run: {command}}}}}\n    state:"), cwd=tmp_path
    )
    result = await steps.create("rename", id=1, name=name).run_and_settle()
    assert result.state is (RecordState.APPLIED if is_passed else RecordState.ABSENT)
    assert set(os.listdir(tmp_path)) == {"crm.yaml", *["arguments"] * is_passed}  # noqa: PTH208  (names only)
    if is_passed:
        assert json.loads((tmp_path / "arguments").read_text()) == [*separator, name]


@pytest.mark.parametrize(
    ("default", "state"), [("", RecordState.ABSENT), (" || `null`", RecordState.APPLIED)]
)
async def test_missing_field_stops_the_call_unless_it_is_declared_optional(default, state, declare) -> None:
    read = f'nick: {{tool: export_contact, arguments: {{id: $request.id}}, select: "$value.nick{default}"}}'
    steps = await declare(("    state:\n", f"    state:\n      {read}\n"))
    assert (await steps.create("rename", id=1, name="Bob").run_and_settle()).state is state
