"""Where the plans of a run act: a place of its own for each try, with what has to be there before."""

import asyncio
import json
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from pathlib import Path

import psycopg
from psycopg import sql

from tests.rescind.tools.fake_providers import FakeProviders
from tests.support.faults.servers import AWS
from tests.support.machines import an_image
from tests.system.harness import copy_repositories, create_app_database
from tests.system.plan_model.generated import Alternative, GeneratedPlan
from tests.system.plan_model.requests import CLUSTER, CUSTOMER, DATABASE, IMAGE

FULL = (("hotels", "Full"), ("blind", "Full"), ("flights", "RC404"))
"""What is sold out."""


@dataclass(frozen=True)
class RunResources:
    """The places of one run.

    Attributes:
        environment: That of somebody who looks at all of them, past all faults.
        owner: The database's connection string for the superuser.
        repositories: Bare repositories by alias.
    """

    environment: dict[str, str]
    owner: str
    repositories: dict[str, Path]


async def constants(sandbox: FakeProviders) -> dict[str, str]:
    """What the plans name that only the providers know: a customer, and an image of machines."""
    ec2 = AWS.client("ec2", endpoint_url=sandbox.environment["RESCIND_EC2_ENDPOINT"])
    image = an_image(ec2)
    return {CUSTOMER: await sandbox.new_customer(), IMAGE: image}


async def create_resources(plans: list[GeneratedPlan], sandbox: FakeProviders, folder: Path) -> RunResources:
    """Make all places."""
    tries = [each for plan in plans for each in plan.tries()]
    stack = sandbox.environment
    owner, database = create_app_database(stack, f"plans_{folder.name}".replace("-", "_"))
    with psycopg.connect(database, autocommit=True) as connection:
        for table in _tables(tries):
            connection.execute(sql.SQL("CREATE TABLE {} (id int)").format(sql.Identifier(table)))
    repositories = copy_repositories(
        stack, {each.token for each in tries if each.tool.startswith("git.")}, folder
    )
    (folder / "files").mkdir()
    for each in tries:
        if each.tool == "files.write" and each.there:
            (folder / "files" / f"{each.token}.txt").write_text("old\n")
    _cloud(tries, stack)
    for system, name in FULL:
        await sandbox.mark_sold_out(system, name)
    orders = [each for each in tries if each.tool in ("crm.set_status", "crm.find")]
    await asyncio.gather(*(sandbox.enter_order(each.token, "pending") for each in orders))
    aliases = {
        "RESCIND_GIT_REMOTES": json.dumps({name: str(place) for name, place in repositories.items()}),
        "RESCIND_DATABASES": json.dumps({DATABASE: database}),
        "RESCIND_FILE_ROOTS": json.dumps({"plans": str(folder / "files")}),
    }
    return RunResources(stack | aliases, owner, repositories)


def _tables(tries: list[Alternative]) -> Iterator[str]:
    for each in tries:
        if each.tool == "postgres.rename_table":
            yield f"old {each.token}"
        if each.tool == "postgres.add_column":
            yield f"of {each.token}"


def _cloud(tries: list[Alternative], stack: Mapping[str, str]) -> None:
    """Buckets, one object in each where one is overwritten, and services of which another revision runs."""
    s3 = AWS.client("s3", endpoint_url=stack["RESCIND_S3_ENDPOINT"])
    ecs = AWS.client("ecs", endpoint_url=stack["RESCIND_ECS_ENDPOINT"])
    ecs.create_cluster(clusterName=CLUSTER)
    for each in tries:
        if each.tool.startswith("s3."):
            s3.create_bucket(Bucket=f"in-{each.token}")
            if each.tool == "s3.put_object" and each.there:
                s3.put_object(Bucket=f"in-{each.token}", Key=each.token, Body=b"old")
        if each.tool == "ecs.deploy" and each.there:
            made = ecs.register_task_definition(
                family=each.token,
                containerDefinitions=[{"name": "main", "image": "shop:1", "memory": 64}],
            )
            ecs.create_service(
                cluster=CLUSTER,
                serviceName=each.token,
                taskDefinition=made["taskDefinition"].get("taskDefinitionArn", ""),
                desiredCount=1,
                launchType="EC2",
            )
