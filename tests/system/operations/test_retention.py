"""Workflows and commands never take a purged saga for one that did not run."""

import json
import os
from datetime import timedelta
from pathlib import Path
from typing import Any

import psycopg
import pytest
from temporalio import workflow
from temporalio.client import Client, WorkflowFailureError

from rescind import Saga
from rescind.cli import Server, Stopped
from rescind.cli._rerun_guard import confirm_rerun
from rescind.ledger import Ledger, verify_export
from rescind.recovery import reconcile_restored_ledger
from tests.rescind.encryption import vault
from tests.rescind.ledger import steps
from tests.rescind.ledger.contenders import Contender
from tests.rescind.sagas import until
from tests.support.forked import run
from tests.system.operations.deployment import QUEUE, Deployment, reset_and_fail

pytestmark = pytest.mark.release


@workflow.defn(sandboxed=False)
class Pay:
    """Makes two deposits. The second fails if the workflow ID is `rejected`."""

    @workflow.run
    async def run(self, options: dict[str, Any]) -> None:
        async with Saga(**options) as saga:
            for mode in ("ok", workflow.info().workflow_id):
                await saga.step(vault.DEPOSIT, vault.Deposit(mode=mode, iban=vault.IBAN))
            await saga.commit()


async def pay(client: Client, name: str, **options: object) -> str | None:
    """Return the type of the workflow's failure, or None."""
    try:
        return await client.execute_workflow(Pay.run, options, id=name, task_queue=QUEUE)
    except WorkflowFailureError as error:
        return error.cause.type


async def test_workflows_after_a_purge(deployment: Deployment) -> None:
    dsn = deployment.environment["RESCIND_LEDGER_ADMIN_DSN"]
    async with deployment.run_worker(Pay) as client, Ledger(dsn) as admin:
        for name, options in {
            "done": {},
            "once": {"once": True},
            "keyed": {"key": "a/b"},
            "rejected": {},
        }.items():
            await pay(client, name, **options)
        repeated = await pay(client, "once", once=True)
        for saga in await admin.sagas():
            await admin.promote(saga.id)
        namespace_id = saga.id.partition("/")[0]
        await deployment.cli("ledger", "purge", "--older-than", "0s")
        assert not any(saga.effects for saga in await admin.sagas())

        assert await pay(client, "once", once=True) == repeated is not None
        for name, task in (("done", -2), ("done", 1), ("done", 0), ("keyed", 1), ("rejected", 2)):
            assert await reset_and_fail(client, name, task) == "SagaTakenOver", (name, task)
        for command in ("show done", "events rejected", "undo done --yes", "show keyed~a/b"):
            assert "purged" in await deployment.cli(*command.split(), code=2)
        with pytest.raises(Stopped):
            await confirm_rerun(Server(client, "", ledger=dsn), "done", command="rescind")
        await confirm_rerun(Server(client, "", ledger=dsn), "rejected", command="rescind")

        assert await reconcile_restored_ledger(client, admin, namespace_id) == {}
        with psycopg.connect(dsn, autocommit=True) as connection:
            connection.execute(
                "update rescind.watermark set timeline = 'old', complete_at = now() - interval '1h'"
            )

            async def is_repaired() -> bool:
                return not connection.execute(
                    "select 1 from rescind.watermark where timeline = 'old'"
                ).rowcount

            await until(is_repaired)
        assert not any(saga.effects for saga in await admin.sagas())


async def test_commands_do_not_fall_back_to_older_saga_after_purge(
    deployment: Deployment, tmp_path: Path
) -> None:
    """A workflow ID does not fall back to an older saga once its newest was purged."""
    file = tmp_path / "export.jsonl"
    async with Ledger(deployment.environment["RESCIND_LEDGER_DSN"]) as ledger:
        await steps.stuck(ledger, Contender(ledger, "namespace/order/older").at("a"))
        await steps.undone(ledger, Contender(ledger, "namespace/order/newer").at("a"))
        for age in ("90", "-1d", "9999-01-01", ""):
            await deployment.cli("ledger", "purge", "--older-than", age, code=2)
        purge = ("ledger", "purge", "--older-than", "0s")
        await deployment.cli(*purge, "--dsn", deployment.environment["RESCIND_LEDGER_DSN"], code=4)
        await deployment.cli(*purge, "--dry-run")
        assert "NAMESPACE_ID/" in await deployment.cli(*purge, "--saga", "order")
        await deployment.cli("ledger", "export", str(file))
        assert len(await ledger.sagas()) == 2
        await deployment.cli(*purge)
    assert "order/newer" in await deployment.cli("show", "order", code=2)
    await deployment.cli("show", "order/older")
    for path in (file, tmp_path / "missing" / "file"):
        await deployment.cli("ledger", "export", str(path), code=2)
    assert file.stat().st_mode & 0o077 == 0

    lines = file.read_text().splitlines(keepends=True)
    tombstone = json.loads((await deployment.cli("ledger", "export")).splitlines()[1])
    assert tombstone["head"] == json.loads(lines[1])["saga"]["head"]
    offline = Deployment({"RESCIND_LEDGER_DSN": f"host={tmp_path}"})
    await offline.cli("ledger", "verify", "--file", str(file))
    file.write_text("".join(lines[:-1]))
    await offline.cli("ledger", "verify", "--file", str(file), code=3)


async def test_ledger_client_exports_and_purges(deployment: Deployment, tmp_path: Path) -> None:
    cutoff, path = timedelta(days=90), tmp_path / "export.jsonl"
    async with Ledger(deployment.environment["RESCIND_LEDGER_ADMIN_DSN"]) as ledger:
        with path.open("xb") as file:
            await ledger.export(file, older_than=cutoff)
        with path.open("rb") as file:
            assert not verify_export(file).differences
        assert (await ledger.purge(older_than=cutoff)).purged == 0


@pytest.mark.release
def test_retention_benchmark_runs_and_prints_results() -> None:
    result = run(["-m", "benchmarks.retention", "250"], os.environ)
    assert (result.code, result.out.count("| 250 |")) == (0, 3), result
