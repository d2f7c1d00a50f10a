"""Listing and retrying many sagas, and the commands that `unresolved` prints."""

import asyncio
import json
import shlex
from collections.abc import AsyncIterator
from dataclasses import dataclass
from typing import Any

import pytest
from temporalio.client import Client
from temporalio.worker import Worker

from rescind._core.ledger._results import EffectAddress
from rescind._core.protocol._states import OperatorAction, UndoOutcome
from rescind._core.temporal_reads._namespace import fetch_namespace_id
from rescind._operator import _bulk_retry
from rescind._operator._bulk_retry import BulkRetry, list_retry_targets
from rescind.cli import ExitCode, Server, Stopped
from rescind.cli._app import app
from rescind.ledger import Ledger, install
from tests.rescind.console.workflows import RunSteps, Script
from tests.rescind.ledger.steps import applied, undoing
from tests.rescind.namespaces import new_namespace
from tests.rescind.sagas import Sagas
from tests.rescind.toy_world import TOOLS, World
from tests.support.app import ConnectApp
from tests.support.commands import invoke_async, point_at
from tests.support.databases import create_database


@dataclass
class Desk:
    """The commands, for a namespace and a ledger of their own."""

    sagas: Sagas

    async def run(self, *words: str) -> tuple[int, str]:
        result = await invoke_async(app, *words)
        return result.code, result.out or result.err

    async def read(self, *words: str) -> tuple[int, Any]:
        code, output = await self.run(*words, "--json")
        return code, json.loads(output)

    async def fail(
        self, world: World, name: str, *steps: tuple[str, str], reference: str | None = None
    ) -> None:
        script = Script(world=world.name, steps=list(steps), fail=True, reference=reference)
        await self.sagas.failure(await self.sagas.start(RunSteps.run, script, id=name))


@pytest.fixture(scope="module")
async def desk(stack_environment: dict[str, str], connect_app: ConnectApp) -> AsyncIterator[Desk]:
    admin_dsn, dsn = create_database(stack_environment)
    install(admin_dsn, workers=["rescind_ledger_worker"])
    client = await connect_app(TOOLS, own_namespace="many", ledger=dsn)
    async with Ledger(dsn) as ledger, Worker(client, task_queue="many", workflows=[RunSteps]):
        with point_at(stack_environment["TEMPORAL_ADDRESS"], client.namespace, dsn):
            yield Desk(Sagas(client, ledger, "many"))


async def retry_without_workers(desk: Desk) -> set[str]:
    """Return the outcomes of sending each step's retry three times to a namespace that has no worker."""
    address, ledger = desk.sagas.client.service_client.config.target_host, desk.sagas.ledger
    server = Server(await Client.connect(address, namespace=await new_namespace(address, "idle")), address)
    targets = await list_retry_targets(
        ledger, await fetch_namespace_id(desk.sagas.client), "toy.make_thing", includes_refused=True
    )
    return {
        result.outcome async for result in BulkRetry(server, ledger, who="anna", note=None).run(targets * 3)
    }


@pytest.mark.release
async def test_outage_is_found_previewed_and_retried_with_one_step_failing(desk: Desk, world: World) -> None:
    for thing in ("a0", "b0", "a1", "b1", "a2", "b2"):
        world.plan[f"unmake {thing}"] = ["refuse"] * (2 if thing == "a1" else 1)
    await asyncio.gather(
        *(
            desk.fail(
                world,
                f"shop-{n}",
                ("make_thing", f"a{n}"),
                ("make_thing", f"b{n}"),
                reference=f"Order 100{n}",
            )
            for n in range(3)
        )
    )
    filters = (
        "--status",
        "needs a person",
        "--type",
        "RunSteps",
        "--tool",
        "toy.make_thing",
        "--since",
        "1h",
    )
    _, [found] = await desk.read("list", *filters, "--reference", "1001")
    assert (found["saga"][:7], found["reference"], found["workflow_type"]) == (
        "shop-1/",
        "Order 1001",
        "RunSteps",
    )
    _, first = await desk.read("list", *filters, "--limit", "2")
    _, rest = await desk.read("list", *filters, "--after", first[-1]["saga"])
    assert sorted(saga["reference"] for saga in first + rest) == ["Order 1000", "Order 1001", "Order 1002"]
    assert found["saga"] in (await desk.run("list", "--reference", "order 1001"))[1]
    assert await desk.read("list", "--until", "999999999d") == (0, [])
    assert [(await desk.run("unresolved", *flag))[0] for flag in ((), ("--check",))] == [0, 3]

    retry, calls = ("retry", "--tool", "toy.make_thing", "--who", "anna"), len(world.log)
    code, result = await desk.read(*retry, "--yes")
    assert (code, result["skipped"]) == (3, 6)
    retry += ("--include-refused",)
    code, preview = await desk.read(*retry, "--dry-run")
    assert (code, preview["remaining"]) == (0, 6)
    rejected = [
        retry,
        (*retry, "shop-0"),
        ("retry", "shop-0", "make_thing#1", "--dry-run"),
        ("list", "--since", "x"),
    ]
    assert [(await desk.run(*words))[0] for words in rejected] == [2] * 4
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("rescind._operator._pollers._POLLER_RECHECKS", 0)
        assert await retry_without_workers(desk) == {"unresolved", "not_sent"}
    assert len(world.log) == calls

    code, result = await desk.read(*retry, "--yes", "--note", "it is back")
    failed = [(step["reference"], step["step"]) for step in result["steps"] if step["outcome"] != "cleared"]
    assert (code, result["remaining"], failed) == (3, 1, [("Order 1001", "make_thing#1")])
    assert set(world.things) == {"a1"}
    assert [call for call in world.log[calls:] if call in ("unmake a0", "unmake b0")] == [
        "unmake b0",
        "unmake a0",
    ]
    assert [(await desk.run(*retry, "--yes"))[0] for _ in range(2)] == [0, 0]
    assert world.things == {}
    [summary] = await desk.sagas.ledger.sagas_of("shop-0")
    journal: Any = (await desk.sagas.ledger.show(summary.id)).journal
    decisions = [
        (line.body["verdict"], line.body["who"], line.body["note"])
        for line in journal
        if line.event == "resolve"
    ]
    assert decisions == [("retry", "anna", "it is back")] * 2


@pytest.mark.release
async def test_every_command_that_unresolved_prints_is_accepted(desk: Desk, world: World) -> None:
    """Each saga is named after the command that is run for it. A leading dash must not make that name an option."""
    tools = dict.fromkeys(("retry", "resolve", "waive", "hold"), "make_thing") | dict.fromkeys(
        ("confirm", "absent"), "make_blind"
    )
    world.plan.update({f"unmake {verb}": ["refuse"] for verb in ("retry", "resolve", "waive", "hold")})
    world.plan.update({"make confirm": ["lose_reply"], "make absent": ["fail"]})
    names = {verb: f"-{verb} it" if verb in ("waive", "confirm") else f"{verb}'s" for verb in tools}
    await asyncio.gather(*(desk.fail(world, names[verb], (tool, verb)) for verb, tool in tools.items()))
    world.take_away("resolve")
    lines = (await desk.run("unresolved"))[1].replace('"NAME"', '"confirm"').splitlines()
    printed = [shlex.split(line)[1:] for line in lines if line.startswith("  rescind ")]
    previews = [words for words in printed if "--dry-run" in words]
    own = [words for words in printed if any(word.startswith(names[words[0]]) for word in words)]
    assert {words[0] for words in printed} == {words[0] for words in own} == set(tools)
    assert len(previews) == 1  # a retry cannot help the steps without a lookup
    for verb, *arguments in previews + own:
        code, output = await desk.run(verb, "--json", *arguments)
        assert code == 0, output
        assert json.loads(output)
    assert (await desk.run("waive", names["hold"], "make_thing#1", "--note", "it stays"))[0] == 0
    assert set(world.things) == {"waive", "hold"}
    assert await desk.read("unresolved", "--check") == (0, [])


async def test_bulk_retry_skips_a_step_in_progress_and_exits_with_4_without_an_answer(
    desk: Desk, monkeypatch: pytest.MonkeyPatch
) -> None:
    ledger, saga = desk.sagas.ledger, f"{await fetch_namespace_id(desk.sagas.client)}/unanswered/run"
    steps = [EffectAddress(saga, 0, f"unanswered/run/step#{n}", (n,)) for n in (1, 2, 3)]
    for at in steps:
        await applied(ledger, at)
    for at in steps:
        await ledger.undo_finish(at, (await undoing(ledger, at)).attempt, UndoOutcome.CONFLICT)
    tool, sent, loop = (await ledger.show(saga)).effects[0].tool, [], asyncio.get_running_loop()

    async def send(_server: Server, view: object, _verb: object, decision: Any) -> None:
        sent.append((decision["step"], view))
        retry = ledger.resolve(steps[1], OperatorAction.RETRY, who="ben")
        # The command has its own loop.
        await asyncio.wrap_future(asyncio.run_coroutine_threadsafe(retry, loop))
        raise Stopped("No worker.", ExitCode.UNREACHABLE)

    monkeypatch.setattr(_bulk_retry, "send_resolution", send)
    code, result = await desk.read("retry", "--tool", tool, "--who", "anna", "--yes")

    assert (code, result["remaining"], [step for step, _ in sent]) == (4, 3, ["step#3", "step#1"])
    assert sent[0][1] is sent[1][1], "the saga is loaded once"
    for at in steps[::2]:  # the other tests share this ledger
        await ledger.resolve(at, OperatorAction.WAIVE, who="anna")
