"""Runs the manual's walkthrough and the sample plans on the commands and environments of docker-compose.yml.

Rescind's own services run as processes, with the files that the Dockerfile copies and the packages that it installs.
Only their addresses and mount points are moved. `SUBSTITUTES` lists what runs instead of each third-party image.
`test_compose_up.py` repeats these tests in containers.

These tests need no root. They fail if the services' Python code looks up a host outside docker-compose.yml.
"""

import json
import re
import sys
from collections.abc import Container, Iterator
from contextlib import ExitStack, closing
from dataclasses import dataclass
from graphlib import TopologicalSorter
from pathlib import Path
from urllib.parse import urlsplit

import boto3
import httpx
import psycopg
import pytest
from botocore.config import Config

from embedded import Description, environment
from rescind_dev.ports import OURS, is_free
from tests.deploy.conftest import build_job_path
from tests.deploy.offline.project import ComposeProject
from tests.deploy.runners import ProcessRunner, Services, resolve_command
from tests.docs.test_starter_commands import follow_example_page
from tests.install.environments import CLEAN_ENVIRONMENT, ROOT, run_command
from tests.rescind.tools.fake_providers import connect_fake_providers
from tests.support.compose_file import list_outside_providers, services
from tests.support.polling import wait_until
from tests.support.real_servers import run_minio
from tests.support.stack_fixture import fresh_stack

pytestmark = [pytest.mark.release, pytest.mark.timeout(1800)]

DATABASE_SERVICES = ("ledger-db", "app-db", "sandbox-db")
SCRIPT_JOBS = ("temporal-namespace", "ledger-logins")
SUBSTITUTES = {
    "postgres": "PostgreSQL, with one server for all databases, and its psql",
    "temporalio/server": "Temporal's server inside its CLI, on SQLite, so `temporal-schema` is not run",
    "temporalio/ui": "Temporal's Web UI inside its CLI",
    "temporalio/admin-tools": "Temporal's CLI",
    # The only substitute that is another program: Debian, conda-forge and PyPI have no build of versitygw.
    "versity/versitygw": "MinIO, with the same keys",
}
ENVIRONMENT = ["branch", "bucket", "table", "service"]
# The clients of these services resolve names outside Python.
OWN_RESOLVERS = ("temporal", "git", "ledger-db", "app-db", "sandbox-db")


@dataclass
class Deployment:
    """The running services, and the worker's environment as it applies outside a container."""

    runner: ProcessRunner | ComposeProject
    environment: dict[str, str]

    def run_starter(self, *arguments: str, exit_code: int = 0) -> str:
        return self.runner.execute("worker", "python", "starter.py", *arguments, exit_code=exit_code)

    def restart_workers(self) -> None:
        """Temporal remembers the polls of the killed workers, so the health check passes before the new ones run."""

        def count_starts() -> int:
            return self.runner.read_output("worker").count("polls the task queue")

        replicas = services()["worker"]["scale"]
        wait_until(lambda: count_starts() >= replicas, 300)
        earlier_starts = count_starts()
        self.runner.restart("worker")
        wait_until(lambda: count_starts() == earlier_starts + replicas, 300)

    def list_services(self) -> set[str]:
        """Return the names of the services in the fake ECS."""
        with closing(self._create_client("ecs")) as ecs:
            arns = ecs.list_services(cluster="default")["serviceArns"]
            found = ecs.describe_services(cluster="default", services=arns)["services"] if arns else []
        return {service["serviceName"] for service in found if service["status"] == "ACTIVE"}

    def list_environment(self, name: str) -> list[str]:
        """Return the kinds of resource that exist for an environment of `starter.py provision`."""
        remote = json.loads(self.environment["RESCIND_GIT_REMOTES"])["app"]
        with closing(self._create_client("s3")) as s3:
            buckets = [bucket["Name"] for bucket in s3.list_buckets()["Buckets"]]
        with psycopg.connect(json.loads(self.environment["RESCIND_DATABASES"])["app"]) as database:
            (table,) = database.execute("select to_regclass(%s)", [f"{name}_settings"]).fetchone()
        exists = {
            "branch": run_command("git", "ls-remote", "--heads", remote, f"env/{name}", cwd=ROOT),
            "bucket": f"env-{name}" in buckets,
            "table": table,
            "service": name in self.list_services(),
        }
        return [kind for kind, found in exists.items() if found]

    def _create_client(self, service: str):
        variables = self.environment
        return boto3.client(
            service,
            endpoint_url=variables[f"RESCIND_{service.upper()}_ENDPOINT"],
            region_name=variables["AWS_DEFAULT_REGION"],
            aws_access_key_id=variables["AWS_ACCESS_KEY_ID"],
            aws_secret_access_key=variables["AWS_SECRET_ACCESS_KEY"],
            config=Config(proxies={}),
        )


def allocate_ports(servers: Description, s3_url: str) -> dict[str, int]:
    """Map each `service:port` of the Compose network to a local port."""
    replaced = {"temporal:7233": "temporal"} | {f"{name}:5432": "postgres" for name in DATABASE_SERVICES}
    ports = {address: servers.services[name].port for address, name in replaced.items()}
    ports["s3:7070"] = urlsplit(s3_url).port
    # These ports stay unbound during the build, so take them from outside the range that other tests choose from.
    free_ports = filter(is_free, range(OURS.start - 500, OURS.start))
    for name, service in services().items():
        for published in service.get("ports", []) if "build" in service else []:
            ports[f"{name}:{published.rpartition(':')[2]}"] = next(free_ports)
    return ports


def relocate_services(ports: dict[str, int], *, on_loopback: Container[str]) -> Services:
    """Return the Compose services with their ports moved, and the hosts in `on_loopback` named by their address."""
    relocated = services()
    relocated["worker"]["environment"]["RESCIND_CONSOLE_URL"] = f"http://127.0.0.1:{ports['console:8234']}"
    relocated["git"].setdefault("environment", {}).update(PORT="9418", LISTEN_ADDRESS="127.0.0.1")
    logins = relocated["ledger-logins"]["environment"]
    logins |= {"PGHOST": "127.0.0.1", "PGPORT": str(ports[f"{logins['PGHOST']}:5432"])}
    for name, service in relocated.items():
        text = re.sub(r"(git://[\w.]+)/", r"\1:9418/", json.dumps(service)).replace("0.0.0.0", "127.0.0.1")
        for address, local_port in ports.items():
            host, port = address.split(":")
            text = re.sub(
                rf"\b{address}\b", f"{'127.0.0.1' if host in on_loopback else host}:{local_port}", text
            )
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


@pytest.fixture(scope="module")
def deployment(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Deployment]:
    """Starts the services in dependency order. Afterwards, both workers must exit with 0 on SIGTERM."""
    # Nothing is started from a file that could reach a real provider.
    assert list_outside_providers(services()) == []
    images = {service["image"].partition(":")[0] for service in services().values() if "build" not in service}
    assert images == SUBSTITUTES.keys()
    directory, s3 = tmp_path_factory.mktemp("compose"), services()["s3"]["environment"]
    with (
        fresh_stack(directory / "servers") as stack,
        run_minio(s3["ROOT_ACCESS_KEY_ID"], s3["ROOT_SECRET_ACCESS_KEY"]) as minio,
        ExitStack() as cleanup,
    ):
        recreate_databases(stack.description)
        ports = allocate_ports(stack.description, minio["AWS_ENDPOINT_URL"])
        local = relocate_services(ports, on_loopback=services())
        moved = relocate_services(ports, on_loopback=OWN_RESOLVERS)
        runner = ProcessRunner(moved, directory, cleanup)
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
                runner.wait_until_healthy(name)
        yield Deployment(runner, local["worker"]["environment"])
        assert runner.stop("worker") == [0, 0]
        assert runner.list_violations() == []


def test_walkthrough_prints_documented_output_and_changes_the_systems(deployment: Deployment) -> None:
    def read_world() -> str:
        sandbox = deployment.environment["RESCIND_SANDBOX_ADMIN_URL"].removesuffix("/admin")
        paths = ("/messages", "/admin/blind/bookings")
        return "".join(httpx.get(sandbox + path, trust_env=False).text for path in paths).replace("\\n", "\n")

    follow_example_page(
        lambda command: deployment.runner.launch("worker", "python", *command),
        deployment.restart_workers,
        read_world,
    )
    deployment.runner.restart("ecs")  # the ledger outlives a restart, so the services must too
    left = {name: deployment.list_environment(name) for name in ("red", "blue", "teal", "green")}
    assert left == {"red": ENVIRONMENT, "blue": [], "teal": ENVIRONMENT, "green": []}
    page = httpx.get(
        f"{deployment.environment['RESCIND_CONSOLE_URL']}/sagas", trust_env=False, timeout=60
    ).text
    assert {"agent-red", "provision-teal", "trip-rome"} <= set(re.findall(r">([\w-]+)</a>", page))


async def check_stories(deployment: Deployment) -> None:
    """Play the three stories of the hosted job, of which only the trip may remain."""
    deployment.runner.execute("worker", "sh", "-c", (ROOT / ".ci/stories").read_text())
    assert deployment.list_environment("pink") == []
    async with connect_fake_providers(deployment.environment) as providers:
        assert (await providers.order("O-1002"))["status"] == "new"
        assert len(await providers.list_active_bookings("hotels", "Lin")) == 1


async def test_stories_of_the_hosted_job_leave_only_the_trip(deployment: Deployment) -> None:
    await check_stories(deployment)


@pytest.mark.parametrize("mail_fails", [False, True], ids=["commit", "rollback"])
async def test_trip_commits_or_is_undone_when_email_is_rejected(
    deployment: Deployment, mail_fails: bool
) -> None:
    name = f"ada-{mail_fails}"
    if mail_fails:
        deployment.runner.execute("worker", "python", "-m", "demo", "fault", "mail.rcpt", "refuse")
    options = (f"--trip={name}", f"--traveller={name}", "--email=ada@example.com", "--day=2099-01-10")
    deployment.run_starter("trip", *options, "--flight=LH123", "--hotel=Grand", exit_code=int(mail_fails))
    async with connect_fake_providers(deployment.environment) as providers:
        for supplier in ("flights", "hotels"):
            assert len(await providers.list_active_bookings(supplier, name)) == int(not mail_fails)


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


def test_starter_outside_the_containers_needs_only_the_published_port(
    deployment: Deployment, tmp_path: Path
) -> None:
    """Compose publishes Temporal on its clients' default port, which this test has moved."""
    variables = CLEAN_ENVIRONMENT | {"TEMPORAL_ADDRESS": deployment.environment["TEMPORAL_ADDRESS"]}
    provision = (sys.executable, ROOT / "starter.py", "provision", "--pre-approve=chat.notify")
    run_command(*provision, "--name=kept", cwd=tmp_path, env=variables)
    run_command(*provision, "--name=undone", "--cluster=missing", cwd=tmp_path, env=variables, exit_code=1)
    assert [deployment.list_environment(name) for name in ("kept", "undone")] == [ENVIRONMENT, []]


def test_sample_plans_run(deployment: Deployment) -> None:
    """Each is prepared as its header says. The environment is renamed, because the walkthrough used its name."""

    def run_plan(name: str, old: str = "", new: str = "") -> None:
        script = (
            'sed "$1" "plans/$2.yaml" | python starter.py plan - --workflow-id "$2" --pre-approve chat.notify'
        )
        deployment.runner.execute("worker", "sh", "-c", script, "sh", f"s/{old}/{new}/g" if old else "", name)

    assert {plan.stem for plan in ROOT.glob("plans/*")} == {"environment", "machine", "order", "rename"}
    run_plan("environment", "blue", "navy")
    assert deployment.list_environment("navy") == ENVIRONMENT

    run_plan("machine")
    script = "import json, os; print(os.listdir(json.loads(os.environ['RESCIND_FILE_ROOTS'])['app']))"
    assert "build-1.txt" in deployment.runner.execute("worker", "python", "-c", script)

    printed = deployment.runner.execute("worker", "python", "-m", "demo", "order", "order-1001")
    run_plan("order", "cus_1001", re.search(r"cus_\w+", printed)[0])
    order = httpx.get(f"{deployment.environment['RESCIND_CRM_URL']}/orders/order-1001", trust_env=False)
    assert order.json()["status"] == "confirmed"

    with psycopg.connect(json.loads(deployment.environment["RESCIND_DATABASES"])["app"]) as database:
        database.execute("create table orders ()")
    run_plan("rename")
    assert "shop" in deployment.list_services()


def test_image_contains_conformance_reports(deployment: Deployment) -> None:
    """Without the reports, plans and agents would treat every tool as unverified."""
    (tool,) = json.loads(deployment.run_starter("tools", "--json", "git.create_branch"))
    assert tool["grade"] == "exact"
