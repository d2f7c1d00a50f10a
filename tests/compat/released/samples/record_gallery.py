"""Record the histories, the ledger and the export of a session with `gallery.py`."""

import asyncio
import io
import json
import os
import subprocess
import sys
from contextlib import suppress
from datetime import timedelta
from pathlib import Path

from temporalio.client import Client, WorkflowFailureError
from temporalio.service import RPCError

from embedded.scripted_model import calls, scripted_model
from rescind._core.protocol._system_workflows import OPERATIONS_QUEUE
from rescind._core.recovery._release_locks import RELEASE_LOCKS_WORKFLOW, ReleaseLocksInput
from rescind.agents import RunAgent, RunAgentInput
from rescind.history import UndoChangesInput
from rescind.ledger import Ledger, install
from rescind.mcp._workflows import ChangeInput, ChangeWorkflow, UndoWorkflow
from rescind.planner import PlanRequest, planner_worker, propose
from rescind.plans import ExecutePlan, ExecutePlanInput
from rescind.recovery import SWEEP_ID, Sweeping
from rescind.testing import own_temporal
from tests.compat.released.samples import TEST_KEYS, save_histories, save_ledger, write_compressed
from tests.compat.released.samples.gallery import PAINT, QUEUE, WALLS, Exhibit, Show, run_gallery
from tests.compat.released.workers import Handle, create_environment
from tests.rescind.ledger.postgres import Server
from tests.rescind.sagas import until

_ALL_STEPS = ["paint", "hang", "lend", "child"]
_MODEL = "openai-chat:scripted"


class _SilentChannel:
    """Without a channel, the sweeper starts no alert workflow."""

    name = "silent"

    async def send(self, _alert: object) -> None: ...


class _Session:
    def __init__(self, environment: dict[str, str]) -> None:
        self.environment = environment
        self.servers = environment["TEMPORAL_ADDRESS"], environment["RESCIND_LEDGER_DSN"]

    async def run_command(self, *arguments: str) -> None:
        command = [sys.executable, "-m", "rescind", *arguments]
        environment = os.environ | self.environment
        await asyncio.to_thread(
            subprocess.run, command, env=environment, stdin=subprocess.DEVNULL, check=True
        )

    async def run_system_workflows(self) -> None:
        """Report a paused saga, release its lock and undo it by the sweeper; then undo a committed and a stuck saga."""
        sweeping = Sweeping(every=timedelta(days=365), stalled_after=1)
        async with run_gallery(*self.servers, sweeping=sweeping, alerts=[_SilentChannel()]) as client:
            paused = await _start_show(client, "paused", Show(["hang", "lend"], "bug", locks=["rooms/2"]))
            await _sweep_until(client, "WorkflowType = 'rescind.Ask'")
            async with Ledger(self.environment["RESCIND_LEDGER_DSN"]) as ledger:
                (lock,) = await ledger.locks()
            release = ReleaseLocksInput(saga=lock.saga, locks=(lock,), who="anna", note="paused")
            await client.execute_workflow(
                RELEASE_LOCKS_WORKFLOW, release, id="release", task_queue=OPERATIONS_QUEUE
            )
            await paused.terminate()
            await _sweep_until(client, "WorkflowType = 'rescind.UndoSaga' AND ExecutionStatus = 'Completed'")
            await client.get_schedule_handle(SWEEP_ID).delete()

            await _run_show(client, "regretted", Show(_ALL_STEPS))
            await self.run_command("undo", "regretted", "--who", "anna", "--yes")
            WALLS["scaffold"] = ""
            await _run_show(client, "stuck", Show(["paint"], "fail"))
            del WALLS["scaffold"]
            await self.run_command("retry", "stuck", "paint#1", "--who", "anna")
            await _wait_for_count(client, "ExecutionStatus = 'Running'", 0)

    async def run_optional_layers(self) -> None:
        """Run a proposed plan, an agent, and a chat's change with its undo."""
        async with run_gallery(
            *self.servers, [ExecutePlan, RunAgent, ChangeWorkflow, UndoWorkflow]
        ) as client:
            await _run_plan_and_agent(client)
            change = ChangeInput(tool=PAINT.name, request={"wall": "chat paint"})
            await client.execute_workflow(ChangeWorkflow.run, change, id="chat/1", task_queue=QUEUE)
            undo = UndoChangesInput(prefix="chat/", changes=("1",), who="anna", why="regretted")
            await client.execute_workflow(UndoWorkflow.run, undo, id="chat-undo", task_queue=QUEUE)

    async def run_sagas(self) -> None:
        """Commit and roll back each kind of saga, and leave one open with its lock."""
        async with run_gallery(*self.servers, quick_steps=True) as client:
            for ending in ("commit", "fail"):
                await _run_show(client, f"quick-{ending}", Show(["paint", "hang"], ending))
        async with run_gallery(*self.servers) as client:
            for ending in ("commit", "fail"):
                await _run_show(client, f"mixed-{ending}", Show(_ALL_STEPS, ending, locks=["rooms/3"]))
                await _run_show(client, f"keyed-{ending}", Show(["hang"], ending, keys=["a", "b"]))
            await _run_show(client, "purged", Show(["hang"], keys=["a"]))
            holder = await _start_show(client, "holder", Show(["hang"], "wait", locks=["rooms/1"]))

            async def has_hung() -> bool:
                steps = (await holder.query("rescind_report"))["steps"] if "holder hang" in WALLS else []
                return [step["state"] for step in steps] == ["applied"]

            await until(has_hung)

    async def run_encrypted_sagas(self) -> None:
        async with run_gallery(*self.servers, keys=TEST_KEYS) as client:
            for ending in ("commit", "fail"):
                await _run_show(client, f"encrypted-{ending}", Show(_ALL_STEPS, ending))

    async def purge_and_export(self) -> bytes:
        file = io.BytesIO()
        async with Ledger(self.environment["RESCIND_LEDGER_ADMIN_DSN"], keys=TEST_KEYS) as ledger:
            for saga in await ledger.sagas("", 100):
                await ledger.promote(saga.id)  # As the sweeper would.
            (purged,) = await ledger.sagas_of("purged", 1)
            assert (await ledger.purge(older_than=timedelta(), prefix=purged.id)).purged == 1
            await ledger.export(file)
        return file.getvalue()


async def _start_show(client: Client, name: str, show: Show) -> Handle:
    return await client.start_workflow(Exhibit.run, show, id=name, task_queue=QUEUE)


async def _run_show(client: Client, name: str, show: Show) -> None:
    with suppress(*[WorkflowFailureError] * (show.ending == "fail")):
        await (await _start_show(client, name, show)).result()


async def _sweep_until(client: Client, query: str) -> None:
    async with asyncio.timeout(300):
        while not (await client.count_workflows(query)).count:
            await asyncio.sleep(2)
            with suppress(RPCError):  # The worker may not have created the schedule yet.
                await client.get_schedule_handle(SWEEP_ID).trigger()
            await asyncio.sleep(2)


async def _wait_for_count(client: Client, query: str, count: int) -> None:
    async def has_count() -> bool:
        return (await client.count_workflows(query)).count == count

    await until(has_count)


async def _run_plan_and_agent(client: Client) -> None:
    steps = [{"id": "paint", "tool": PAINT.name, "arguments": {"wall": "plan paint"}}]
    with scripted_model() as model:
        os.environ.update(model.environment())
        model.answers = [
            {"steps": steps},
            calls(("savepoint", {})),
            calls(("gallery-paint", {"wall": "agent paint", "colour": "red"})),
            calls(("undo_to", {"savepoint": "savepoint-1"})),
            calls(("finish", {"summary": "done", "success": True})),
        ]
        request = PlanRequest(goal="paint", model=_MODEL, tools=[PAINT.name])
        proposal = await propose(client, request, [PAINT], workflow_id="proposal")
        plan = ExecutePlanInput(plan=proposal.plan)
        await client.execute_workflow(ExecutePlan.run, plan, id="plan", task_queue=QUEUE)
        async with planner_worker(client, [PAINT]) as queue:
            agent = RunAgentInput(goal="paint", model=_MODEL, tools=[PAINT.name], task_queue=queue)
            await client.execute_workflow(RunAgent.run, agent, id="agent", task_queue=QUEUE)


async def _record_session(session: _Session, folder: Path) -> None:
    client = await Client.connect(session.environment["TEMPORAL_ADDRESS"])
    await session.run_system_workflows()
    await session.run_optional_layers()
    await session.run_sagas()
    await _wait_for_count(client, "WorkflowId = 'holder'", 1)  # The list of workflows lags.
    await save_histories(client, folder / "gallery_histories.json.gz")
    await session.run_encrypted_sagas()
    await _wait_for_count(client, "WorkflowId STARTS_WITH 'encrypted' AND WorkflowType = 'Exhibit'", 4)
    await save_histories(client, folder / "encrypted_histories.json.gz", "WorkflowId STARTS_WITH 'encrypted'")
    write_compressed(folder / "gallery_export.jsonl.gz", await session.purge_and_export())


def record_gallery(folder: Path) -> None:
    with Server() as server, own_temporal() as address:
        environment = create_environment(server, "ledger", address)
        install(environment["RESCIND_LEDGER_ADMIN_DSN"], workers=["worker"])
        asyncio.run(_record_session(_Session(environment), folder))
        (folder / "gallery_walls.json").write_text(json.dumps(WALLS, indent=1, sort_keys=True) + "\n")
        asyncio.run(save_ledger(server.dsn("ledger"), folder, "gallery"))
