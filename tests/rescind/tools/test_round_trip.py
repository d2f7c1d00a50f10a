"""One call, lookup and undo of each tool."""

import inspect
import json
import os
import subprocess
from collections.abc import Callable
from pathlib import Path
from typing import TYPE_CHECKING, Any

import boto3
import docker
import pytest
from botocore.config import Config
from temporalio import activity

from rescind import Absent, Applied, Call, Receipt, Tool, Unknown
from rescind.testing import check_tool
from rescind.tools.docker import DEPLOY_CONTAINER, DeployContainer
from rescind.tools.ecs import DEPLOY_SERVICE, DeployService
from rescind.tools.git import CREATE_BRANCH, CreateBranch
from rescind.tools.postgres import ADD_COLUMN, RENAME_TABLE, AddColumn, RenameTable
from rescind.tools.postgres.migration import (
    MIGRATE,
    Migrate,
    Migration,
    find_migration,
    migrate,
    migrate_back,
)
from rescind.tools.s3.object import PUT_OBJECT, PutObject
from tests.rescind.tools import docker_fixtures, postgres_fixtures
from tests.rescind.tools.attempts import AttemptRunner
from tests.rescind.tools.fake_providers import make_call

if TYPE_CHECKING:
    from mypy_boto3_s3.client import S3Client


async def check_round_trip(tool: Tool[Any, Any], request: Any, read_state: Callable[[], object]) -> None:
    """The call changes the external state, the lookup finds its result, and the undo restores the state."""
    attempts, call, before = AttemptRunner(), make_call(request), read_state()

    async def run(activity: Any, given: Any) -> Any:
        runner = attempts.run_async if inspect.iscoroutinefunction(activity) else attempts.run
        return await runner(activity, given)

    assert await run(tool.lookup, call) == Absent()
    result = await run(tool.forward, call)
    assert read_state() != before
    found = await run(tool.lookup, call)
    assert isinstance(found, Applied)
    assert (found.result, found.partial) == (result, False)
    await run(tool.compensate, Receipt(call=call, result=result, before=attempts.image))
    assert read_state() == before


@pytest.mark.parametrize(
    ("tool", "change"),
    [
        (RENAME_TABLE, RenameTable(database="app", table="orders", to="purchases")),
        (ADD_COLUMN, AddColumn(database="app", table="orders", column="note", type="text")),
        (
            MIGRATE,
            Migrate(database="app", name="m", up="CREATE TABLE bills (id int)", down="DROP TABLE bills"),
        ),
    ],
    ids=["rename_table", "add_column", "migrate"],
)
async def test_schema_change_is_found_and_undone(database: str, tool: Tool[Any, Any], change: Any) -> None:
    await check_round_trip(tool, change, lambda: postgres_fixtures.snapshot(database))


@activity.defn
async def find_own_migration(call: Call[Migrate]) -> Applied[Migration] | Absent | Unknown:
    return await find_migration(call)


@pytest.mark.release
@pytest.mark.parametrize("lookup", [find_migration, find_own_migration], ids=["bundled", "own"])
async def test_migration_of_rows_conforms_with_any_lookup(database: str, lookup: Any) -> None:
    """After a crashed undo, the missing marker is no conflict."""

    class Orders:
        async def reset(self) -> None:
            postgres_fixtures.run(database, "DROP SCHEMA IF EXISTS rescind_marks CASCADE")
            postgres_fixtures.run(database, "DELETE FROM orders WHERE id = 3")

        async def snapshot(self) -> object:
            return postgres_fixtures.run(database, "SELECT * FROM orders ORDER BY id")

    up, down = "INSERT INTO orders VALUES (3, 'jam')", "DELETE FROM orders WHERE id = 3"
    request = Migrate(database="app", name="seed", up=up, down=down)
    tool = Tool(
        name="app.migrate",
        description="Migrate.",
        forward=migrate,
        compensate=migrate_back,
        lookup=lookup,
        is_reversible=True,
    )
    report = await check_tool(tool, request, Orders())
    assert not report.failed


async def test_branch_is_found_and_undone(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def git(*words: str) -> bytes:
        command = ["git", "-C", str(tmp_path), "-c", "user.name=a", "-c", "user.email=a@b", *words]
        return subprocess.check_output(command, env={"PATH": os.environ["PATH"], "GIT_CONFIG_NOSYSTEM": "1"})

    git("init", "--initial-branch=main")
    git("commit", "--allow-empty", "--message=one")
    git("clone", "--bare", ".", "app.git")
    monkeypatch.setenv("RESCIND_GIT_REMOTES", json.dumps({"app": str(tmp_path / "app.git")}))
    await check_round_trip(
        CREATE_BRANCH, CreateBranch(remote="app", branch="x"), lambda: git("ls-remote", "app.git")
    )


@pytest.mark.usefixtures("aws")
async def test_overwritten_object_is_found_and_undone(outside: S3Client, bucket_name: str) -> None:
    outside.create_bucket(Bucket=bucket_name)
    outside.put_object(Bucket=bucket_name, Key="k", Body=b"old")
    request = PutObject(bucket=bucket_name, key="k", body="new")

    def read_object() -> bytes:
        return outside.get_object(Bucket=bucket_name, Key="k")["Body"].read()

    await check_round_trip(PUT_OBJECT, request, read_object)


@pytest.mark.usefixtures("aws")
async def test_ecs_service_is_found_and_undone(moto_url: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("MOTO_ECS_SERVICE_RUNNING", "1")
    monkeypatch.setenv("RESCIND_ECS_ENDPOINT", moto_url)
    ecs = boto3.session.Session().client("ecs", endpoint_url=moto_url, config=Config(proxies={}))
    ecs.create_cluster(clusterName="round-trip")

    def list_active_services() -> list[object]:
        found = ecs.describe_services(cluster="round-trip", services=["round-trip"])["services"]
        return [each for each in found if each.get("status") == "ACTIVE"]

    request = DeployService(cluster="round-trip", service="round-trip", image="web:1")
    await check_round_trip(DEPLOY_SERVICE, request, list_active_services)


async def test_container_is_found_and_undone(client: docker.DockerClient) -> None:
    command = ["/bin/busybox", "sh", "-c", "trap 'exit 0' TERM; /bin/busybox sleep 1000 & wait"]
    fields = {
        "service": "web",
        "image": docker_fixtures.IMAGE,
        "command": command,
        "network": "none",
        "stays_up": 0.5,
    }
    request = DeployContainer.model_validate_json(json.dumps(fields))
    await check_round_trip(DEPLOY_CONTAINER, request, lambda: docker_fixtures.snapshot(client))
