"""Runs sagas through the commands, environments and health checks in docker-compose.yml.

No image is pulled. The development servers replace the Temporal and PostgreSQL images, and moto replaces S3 and ECS.
Rescind's own services run from a clean virtual environment and, with RESCIND_SOAK=1, also in real containers.
"""

import json
import os
import re
import shutil
import time
from collections.abc import Iterator
from contextlib import ExitStack
from dataclasses import dataclass
from graphlib import TopologicalSorter
from pathlib import Path

import httpx
import psycopg
import pytest

from embedded import Description, environment
from rescind_dev.ports import OURS, is_free
from tests.deploy.conftest import build_job_path
from tests.deploy.runners import ContainerRunner, ProcessRunner, Services, resolve_command
from tests.install.environments import run_command
from tests.rescind.tools.fake_providers import connect_fake_providers
from tests.support.compose_file import services
from tests.support.private_docker import why_no_engine
from tests.support.stack_fixture import fresh_stack

pytestmark = pytest.mark.release

Runner = ProcessRunner | ContainerRunner
RUNNERS = [ProcessRunner, ContainerRunner] if os.environ.get("RESCIND_SOAK") else [ProcessRunner]
DATABASE_SERVICES = ("ledger-db", "app-db", "sandbox-db")
SCRIPT_JOBS = ("temporal-namespace", "ledger-logins")
# The worker's defaults for these are the real AWS. deploy/example.env documents this value.
FAKE_AWS = {"RESCIND_ECS_ENDPOINT": "http://ecs:5000", "RESCIND_EC2_ENDPOINT": "http://ecs:5000"}


@dataclass
class Deployment:
    """The running services, and the worker's environment as it applies outside a container."""

    runner: Runner
    environment: dict[str, str]

    def run_starter(self, *arguments: str, exit_code: int = 0) -> str:
        return self.runner.execute("worker", "python", "starter.py", *arguments, exit_code=exit_code)


def allocate_ports(servers: Description) -> dict[str, int]:
    """Map each `service:port` of the Compose network to a local port."""
    replaced = {"temporal:7233": "temporal", "s3:7070": "aws", "ecs:5000": "aws"}
    replaced |= {f"{name}:5432": "postgres" for name in DATABASE_SERVICES}
    ports = {address: servers.services[name].port for address, name in replaced.items()}
    # These ports stay unbound during the build, so take them from outside the range that other tests choose from.
    free_ports = filter(is_free, range(OURS.start - 500, OURS.start))
    for name, service in services().items():
        for published in service.get("ports", []) if "build" in service else []:
            ports[f"{name}:{published.rpartition(':')[2]}"] = next(free_ports)
    return ports


def relocate_services(ports: dict[str, int], *, keep_host_names: bool) -> Services:
    """Return the Compose services with their addresses moved to loopback ports."""
    relocated = services()
    relocated["worker"]["environment"] |= FAKE_AWS
    relocated["worker"]["environment"]["RESCIND_CONSOLE_URL"] = f"http://127.0.0.1:{ports['console:8234']}"
    relocated["git"]["environment"] = {"PORT": "9418", "LISTEN_ADDRESS": "127.0.0.1"}
    logins = relocated["ledger-logins"]["environment"]
    logins |= {"PGHOST": "127.0.0.1", "PGPORT": str(ports[f"{logins['PGHOST']}:5432"])}
    for name, service in relocated.items():
        text = re.sub(r"(git://[\w.]+)/", r"\1:9418/", json.dumps(service)).replace("0.0.0.0", "127.0.0.1")
        for address, local_port in ports.items():
            host, port = address.split(":")
            text = re.sub(rf"\b{address}\b", f"{host if keep_host_names else '127.0.0.1'}:{local_port}", text)
            if host == name:
                text = re.sub(rf"\b{port}\b", str(local_port), text)
        relocated[name] = json.loads(text)
    return relocated


def recreate_databases(servers: Description) -> None:
    """Replace the development databases and roles with those that the PostgreSQL image would create."""
    with psycopg.connect(
        environment(servers)["RESCIND_LEDGER_ADMIN_DSN"], dbname="postgres", autocommit=True
    ) as admin:
        for name in DATABASE_SERVICES:
            for statement in (
                "drop database {POSTGRES_DB} with (force)",
                "drop role if exists {POSTGRES_USER}",
                "create role {POSTGRES_USER} login superuser password '{POSTGRES_PASSWORD}'",
                "create database {POSTGRES_DB} owner {POSTGRES_USER}",
            ):
                admin.execute(statement.format(**services()[name]["environment"]))
        admin.execute("drop role rescind_ledger_worker")


def wait_until_healthy(runner: Runner, name: str, health_check: list[str]) -> None:
    deadline = time.monotonic() + 120
    while True:
        try:
            runner.execute(name, *health_check)
        except AssertionError:
            if time.monotonic() > deadline:
                raise
            time.sleep(1)
        else:
            return


@pytest.fixture(scope="module", params=RUNNERS)
def deployment(
    request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[Deployment]:
    """Starts the services in dependency order. Afterwards, both workers must exit with 0 on SIGTERM."""
    in_containers = request.param is ContainerRunner
    if in_containers and (why_no_engine() or not all(map(shutil.which, ("debootstrap", "docker-compose")))):
        pytest.skip("needs root, dockerd, docker-compose and debootstrap")
    directory = tmp_path_factory.mktemp("compose")
    with fresh_stack(directory / "servers") as stack, ExitStack() as cleanup:
        recreate_databases(stack.description)
        ports = allocate_ports(stack.description)
        local = relocate_services(ports, keep_host_names=False)
        runner = request.param(relocate_services(ports, keep_host_names=in_containers), directory, cleanup)
        dependencies = {name: service.get("depends_on", {}) for name, service in local.items()}
        for name in TopologicalSorter(dependencies).static_order():
            service = local[name]
            if name in SCRIPT_JOBS:
                variables = service["environment"] | {"PATH": build_job_path(), "HOME": str(directory)}
                run_command(*resolve_command(service, directory), cwd=directory, env=variables)
            elif "build" in service and service["restart"] == "no":
                runner.run_job(name)
            elif "build" in service:
                runner.start(name)
                wait_until_healthy(runner, name, service["healthcheck"]["test"][1:])
        yield Deployment(runner, local["worker"]["environment"])
        assert runner.stop("worker") == [0, 0]


@pytest.mark.parametrize(
    ("mail_fails", "expected"),
    [(False, ("confirmed", ["open"], 1)), (True, ("pending", ["void"], 0))],
    ids=["commit", "rollback"],
)
async def test_order_saga_commits_or_is_undone_when_email_is_rejected(
    deployment: Deployment, mail_fails: bool, expected: tuple[str, list[str], int]
) -> None:
    """An order reaches the CRM, Stripe and the mail server. If the email is rejected, the first two are undone."""
    async with connect_fake_providers(deployment.environment) as providers:
        order, customer = await providers.new_order("pending"), await providers.new_customer()
        email = f"{order.lower()}@example.com"
        if mail_fails:
            await providers.inject_fault("mail.rcpt", "refuse", calls=None, contains=email)
        options = (f"--order={order}", f"--customer={customer}", f"--email={email}", "--amount=4200")
        deployment.run_starter("order", *options, exit_code=1 if mail_fails else 0)
        invoices = [invoice.status for invoice in await providers.invoices(customer)]
        assert (
            (await providers.order(order))["status"],
            invoices,
            len(await providers.mails(email)),
        ) == expected


def test_provisioning_saga_commits_or_is_undone_when_migration_fails(
    deployment: Deployment, tmp_path: Path
) -> None:
    """A committed saga keeps its branch, bucket and table. One whose migration fails leaves none."""
    provision = ("provision", "--pre-approve=chat.notify")
    deployment.run_starter(*provision, "--name=kept")
    deployment.run_starter(*provision, "--name=undone", "--up=ALTER TABLE missing ADD x int", exit_code=1)
    variables = deployment.environment
    branches = run_command(
        "git", "ls-remote", "--heads", json.loads(variables["RESCIND_GIT_REMOTES"])["app"], cwd=tmp_path
    )
    assert branches.split()[1::2] == ["refs/heads/env/kept", "refs/heads/main"]
    buckets = httpx.get(variables["RESCIND_S3_ENDPOINT"], trust_env=False, timeout=60).text
    assert re.findall("<Name>(.*?)</Name>", buckets) == ["env-kept"]
    with psycopg.connect(json.loads(variables["RESCIND_DATABASES"])["app"]) as database:
        tables = database.execute("select tablename from pg_tables where schemaname = 'public'").fetchall()
    assert tables == [("kept_settings",)]
    page = httpx.get(f"{variables['RESCIND_CONSOLE_URL']}/sagas", trust_env=False, timeout=60).text
    assert re.findall(r">(provision-\w+)</a>", page) == ["provision-undone", "provision-kept"]


def test_image_contains_conformance_reports(deployment: Deployment) -> None:
    """Without the reports, plans and agents would treat every tool as unverified."""
    (tool,) = json.loads(deployment.run_starter("tools", "--json", "git.create_branch"))
    assert tool["grade"] == "exact"
