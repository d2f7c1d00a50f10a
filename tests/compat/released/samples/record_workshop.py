"""Record the histories, the ledger, the export and the commands' JSON fields of a session with `workshop.py`."""

import asyncio
import io
import json
from contextlib import suppress
from datetime import timedelta
from pathlib import Path
from typing import Any

from temporalio.api.workflowservice.v1 import SetWorkerDeploymentCurrentVersionRequest
from temporalio.client import Client, WorkflowFailureError
from temporalio.service import RPCError

from rescind.ledger import Ledger, install
from rescind.testing import own_temporal
from tests.compat.released.json_commands import run_json_command
from tests.compat.released.samples import TEST_KEYS, save_histories, save_ledger, write_compressed
from tests.compat.released.samples.workshop import QUEUE, SHELVES, VERSION, Job, run_workshop
from tests.compat.released.workers import Handle, create_environment, wait_for_approval_request
from tests.rescind.ledger.postgres import Server
from tests.rescind.sagas import until

REPAIRED_NAMESPACE = "under-repair"
_REVERSIBLE = ["reprice", "insure", "varnish"]
_PATIENCE = 300


class WorkshopSession:
    """Runs the sagas, and collects the exit code and JSON fields of each command in `commands`."""

    def __init__(self, environment: dict[str, str]) -> None:
        install(environment["RESCIND_LEDGER_ADMIN_DSN"], workers=["worker"])
        self.environment = environment
        self.servers = environment["TEMPORAL_ADDRESS"], environment["RESCIND_LEDGER_DSN"]
        self.commands: dict[str, Any] = {}

    async def run(self) -> None:
        async with (
            run_workshop(*self.servers) as client,
            Ledger(self.environment["RESCIND_LEDGER_ADMIN_DSN"]) as ledger,
        ):
            await _run_finished_sagas(client)
            await self._run_decisions(client, ledger)
            await self._leave_sagas_unfinished(client, ledger)
            for command in ("list", "locks", "approvals", "unresolved --check", "show kept", "ledger verify"):
                await self._run_command(command)
        async with run_workshop(*self.servers, is_versioned=True) as client:
            await until(lambda: promote_version(client), within=_PATIENCE)
            await client.execute_workflow(
                "Framing", Job(["reprice"]), id="pinned", task_queue=f"{QUEUE}-versioned"
            )
        async with run_workshop(*self.servers, keys=TEST_KEYS) as client:
            await _run_job(client, "encrypted-commit", Job(_REVERSIBLE, reference="Secret order 99"))
            await _run_job(client, "encrypted-fail", Job(["reprice"], "fail"))
            await _start_waiting_job(client, "encrypted-waiting", Job(["engrave"]))

    async def _run_command(self, command: str) -> None:
        self.commands[command] = await asyncio.to_thread(
            run_json_command, *command.split(), "--json", env=self.environment
        )

    async def _run_decisions(self, client: Client, ledger: Ledger) -> None:
        """Keep, undo, approve, reject, confirm, waive and retry."""
        await _start_waiting_job(client, "kept", Job(["reprice", "insure", "engrave"]))
        await self._run_command("keep kept --note paid-in-cash --who anna")

        await _run_job(client, "regretted", Job(_REVERSIBLE))
        await self._run_command("undo regretted --dry-run")
        await self._run_command("undo regretted --yes --note returned --who anna")

        for name, command in ("approved", "approve"), ("rejected", "reject"):
            handle = await _start_waiting_job(client, name, Job(["engrave"]))
            await self._run_command(f"{command} {name} --note checked --who ben")
            with suppress(WorkflowFailureError):
                await handle.result()

        await _run_failing_job(
            client, ledger, "lost-confirmed", Job(["engrave"], approved=["activity.engrave"])
        )
        await self._run_command("confirm lost-confirmed engrave#1 --result 2 --who anna")
        for name in ("waived", "retried"):
            SHELVES[f"hold {name}"] = ""
            await _run_failing_job(client, ledger, name, Job(["reprice"], "fail"))
            del SHELVES[f"hold {name}"]
        await self._run_command("waive waived reprice#1 --note negligible --who anna")
        await self._run_command("retry --tool workshop.reprice --yes --who anna")

    async def _leave_sagas_unfinished(self, client: Client, ledger: Ledger) -> None:
        """One is stuck, one in doubt, one waits for approval, and one for a path in that one's locked directory."""
        SHELVES["hold stuck"] = ""
        await _run_failing_job(client, ledger, "stuck", Job(["reprice"], "fail"))
        await _run_failing_job(client, ledger, "lost", Job(["engrave"], approved=["activity.engrave"]))
        await _start_waiting_job(client, "holder", Job(["engrave"], locks=["store/east"]))
        await _start_job(client, "queued", Job([], reference="Order 18", locks=["store/east//top"]))

        async def is_queued() -> bool:
            return len({lock.saga for lock in await ledger.locks() if "east" in lock.resource}) == 2

        await until(is_queued, within=_PATIENCE)

    async def do_maintenance(self) -> bytes:
        """Do the sweeper's work, purge a saga, begin the repair of another namespace, and return an export."""
        file = io.BytesIO()
        async with Ledger(self.environment["RESCIND_LEDGER_ADMIN_DSN"], keys=TEST_KEYS) as ledger:
            for saga in await ledger.sagas("", 100):
                await ledger.promote(saga.id)
            (queued,), (purged,) = await ledger.sagas_of("queued", 1), await ledger.sagas_of("purged", 1)
            await ledger.record_stall(queued.id, kind="held-up", problem="it waits for a lock", action="wait")
            assert (await ledger.purge(older_than=timedelta(), prefix=purged.id)).purged == 1
            await ledger.force_repair(REPAIRED_NAMESPACE, timedelta(hours=1), "anna")
            repair = (await ledger.plan_scan(REPAIRED_NAMESPACE)).repair
            assert await ledger.record_scanned_runs(REPAIRED_NAMESPACE, repair, ["first-run"])
            await ledger.export(file)
        return file.getvalue()


async def _start_job(client: Client, name: str, job: Job) -> Handle:
    return await client.start_workflow("Framing", job, id=name, task_queue=QUEUE)


async def _start_waiting_job(client: Client, name: str, job: Job) -> Handle:
    handle = await _start_job(client, name, job)
    await wait_for_approval_request(handle)
    return handle


async def _run_job(client: Client, name: str, job: Job) -> None:
    with suppress(*[WorkflowFailureError] * (job.ending == "fail")):
        await (await _start_job(client, name, job)).result()


async def _run_failing_job(client: Client, ledger: Ledger, name: str, job: Job) -> None:
    """Run a job that leaves a step to an operator."""
    with suppress(WorkflowFailureError):
        await (await _start_job(client, name, job)).result()
    assert name in [saga.id.split("/")[1] for saga in await ledger.desk()]


async def _run_finished_sagas(client: Client) -> None:
    await _run_job(client, "labelled", Job(_REVERSIBLE, reference="Order #17: 50%+ off"))
    await _run_job(client, "failed", Job(_REVERSIBLE, "fail"))
    await _run_job(client, "amended", Job(["reprice", "insure", "undo reprice#1"]))
    await _run_job(client, "self-undone", Job(["insure", "cancel_insurance"], "fail"))
    await _run_job(client, "continued", Job(["varnish"], "continue"))
    # The second saga of each pair overwrites the first one's price.
    await _run_job(client, "earlier", Job(["reprice 20", "reprice 21", "insure"], frame="shared"))
    await _run_job(client, "later", Job(["reprice 22", "insure"], frame="shared"))
    await _run_job(client, "before-purged", Job(["reprice 30"], frame="archived"))
    await _run_job(client, "purged", Job(["reprice 31"], frame="archived"))


async def promote_version(client: Client) -> bool:
    """Try to make the versioned worker's version the current one, which fails until that worker has polled."""
    await asyncio.sleep(0.5)  # The server limits the rate of deployment requests.
    request = SetWorkerDeploymentCurrentVersionRequest(
        namespace=client.namespace, deployment_name=VERSION.deployment_name, build_id=VERSION.build_id
    )
    with suppress(RPCError):
        return bool(await client.workflow_service.set_worker_deployment_current_version(request))
    return False


async def _record_session(session: WorkshopSession, folder: Path) -> None:
    await session.run()
    write_compressed(folder / "workshop_export.jsonl.gz", await session.do_maintenance())
    client = await Client.connect(session.environment["TEMPORAL_ADDRESS"])
    await save_histories(client, folder / "workshop_histories.json.gz")
    (folder / "workshop_commands.json").write_text(json.dumps(session.commands, indent=1) + "\n")
    (folder / "workshop_shelves.json").write_text(json.dumps(SHELVES, indent=1, sort_keys=True) + "\n")
    await save_ledger(session.environment["RESCIND_LEDGER_ADMIN_DSN"], folder, "workshop")


def record_workshop(folder: Path) -> None:
    with Server() as server, own_temporal() as address:
        asyncio.run(_record_session(WorkshopSession(create_environment(server, "ledger", address)), folder))
