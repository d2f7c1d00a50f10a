"""Runs the unchanged Dockerfile and docker-compose.yml with `docker compose`, as the manual tells users to.

`offline/` supplies a private engine and stand-ins for the third-party images. docs/deployment.md says what they cannot
prove. The imported tests run here in containers, and reach the services through their published ports.

`offline/` builds the stand-ins from Debian, conda-forge and PyPI. The engine has a network namespace without a route
out, and never meets the machine's own engine. The engine and its images are removed afterwards, and conda-forge's
packages stay in the cache of server binaries.
"""

import json
import re
import shlex
import sys
from collections.abc import Iterator
from contextlib import ExitStack

import httpx
import pytest

from tests.deploy.offline.engine import list_missing_requirements
from tests.deploy.offline.project import ComposeProject, create_project
from tests.deploy.test_compose_services import (
    ENVIRONMENT,
    Deployment,
    check_stories,
    relocate_services,
    test_image_contains_conformance_reports,
    test_order_saga_commits_or_is_undone_when_email_is_rejected,
    test_sample_plans_run,
    test_starter_outside_the_containers_needs_only_the_published_port,
    test_trip_commits_or_is_undone_when_email_is_rejected,
    test_walkthrough_prints_documented_output_and_changes_the_systems,
)
from tests.install.environments import ROOT
from tests.support.compose_file import services
from tests.support.forked import kill_on_exit, read_until
from tests.support.polling import wait_until

__all__ = [
    "test_image_contains_conformance_reports",
    "test_order_saga_commits_or_is_undone_when_email_is_rejected",
    "test_sample_plans_run",
    "test_starter_outside_the_containers_needs_only_the_published_port",
    "test_trip_commits_or_is_undone_when_email_is_rejected",
    "test_walkthrough_prints_documented_output_and_changes_the_systems",
]

pytestmark = [pytest.mark.trial, pytest.mark.timeout(3600)]

MANUAL = (ROOT / "docs/deployment.md").read_text()
PAGER = "pager@example.com"
# Serves one answer on the container's loopback. Prints its URL, and then the credentials that it was sent.
MODEL_PROGRAM = """
import json, sys, time
from embedded.scripted_model import scripted_model

with scripted_model() as model:
    model.answers = [json.loads(sys.argv[1])]
    print(model.url, flush=True)
    while model.answers:
        time.sleep(0.1)
print(*model.keys)
"""


def find_block(text: str) -> str:
    """Return the manual's code block that contains `text`."""
    blocks = re.findall(r"(?ms)^```\w+\n(.*?)^```", MANUAL)
    (block,) = [block for block in blocks if text in block]
    return block


def read_sandbox(deployment: Deployment, path: str) -> list[dict]:
    sandbox = deployment.environment["RESCIND_SANDBOX_ADMIN_URL"].removesuffix("/admin")
    return httpx.get(sandbox + path, trust_env=False, timeout=60).json()


@pytest.fixture(scope="module")
def project() -> Iterator[ComposeProject]:
    """The running services. Afterwards, both workers must exit with 0 on SIGTERM."""
    if missing := list_missing_requirements():
        pytest.skip(f"needs {', '.join(missing)}")
    with create_project() as created:
        created.run("build")
        created.up()
        yield created
        assert created.stop("worker") == [0, 0]


@pytest.fixture(scope="module")
def ports(project: ComposeProject) -> Iterator[dict[str, int]]:
    """A local port for each `service:port` that Compose publishes."""
    with ExitStack() as relays:
        forwarded = {}
        for name, service in services().items():
            for mapping in service.get("ports", []):
                _, published, target = mapping.split(":")
                forwarded[f"{name}:{target}"] = relays.enter_context(project.engine.forward(int(published)))
        yield forwarded


@pytest.fixture(scope="module")
def deployment(project: ComposeProject, ports: dict[str, int]) -> Deployment:
    return Deployment(project, relocate_services(ports, on_loopback=services())["worker"]["environment"])


@pytest.fixture
def pager(project: ComposeProject) -> Iterator[None]:
    """The manual's override file. Its URL is replaced by one for the fake mail server, which also needs Apprise."""
    url = f"mailto://mail:8025?from=rescind@example.com&to={PAGER}"
    override = project.directory / "docker-compose.override.yml"
    override.write_text(re.sub(r"pagerduty://\S+", url, find_block("RESCIND_ALERT_URLS")))
    try:
        project.up()
        yield
    finally:
        override.unlink()
        project.up()


@pytest.mark.usefixtures("pager")
async def test_with_an_alert_url_the_stories_pass_and_a_step_in_doubt_pages(
    project: ComposeProject, deployment: Deployment
) -> None:
    def list_pages() -> list[str]:
        return [mail["subject"] for mail in read_sandbox(deployment, "/mails") if PAGER in mail["recipients"]]

    await check_stories(deployment)

    project.execute("worker", "python", "-m", "demo", "fault", "blind.book", "hang_after")
    trip = ("--trip=graz", "--traveller=Kim", "--email=kim@example.com", "--day=2099-01-10", "--flight=LH123")
    deployment.run_starter("trip", *trip, "--blind-hotel=Grand", exit_code=3)
    wait_until(list_pages, 300)
    assert [subject for subject in list_pages() if "graz" not in subject] == []


def test_waiting_saga_survives_kill_down_and_up(project: ComposeProject, deployment: Deployment) -> None:
    def count_announcements() -> int:
        return json.dumps(read_sandbox(deployment, "/messages")).count('"The environment plum is ready')

    with kill_on_exit(
        project.launch_shell("docker compose exec worker python starter.py provision --name plum")
    ) as starter:
        read_until(starter, "starter.py approve")
        project.run("kill", "worker")
    project.up()
    project.down()
    assert project.run("ps", "--all", "--quiet").split() == []
    project.up()
    assert deployment.list_environment("plum") == ENVIRONMENT
    assert count_announcements() == 0

    deployment.run_starter("approve", "provision-plum")
    deployment.run_starter("watch", "provision-plum")
    assert deployment.list_environment("plum") == ENVIRONMENT
    assert count_announcements() == 1


def test_own_model_gets_its_settings_through_exec(project: ComposeProject) -> None:
    arguments = {"remote": "app", "from_ref": "main", "branch": "env/mint"}
    plan = {"steps": [{"id": "branch", "tool": "git.create_branch", "arguments": arguments}]}
    serve = shlex.join(["python", "-c", MODEL_PROGRAM, json.dumps(plan)])
    with kill_on_exit(project.launch_shell(f"docker compose exec worker {serve}")) as model:
        url = read_until(model, "http://127.0.0.1").split()[-1]
        commands = find_block("RESCIND_MODEL").replace("=...", f"=test-key OPENAI_BASE_URL={url}")
        project.run_shell(commands.replace(" exec ", " exec -e OPENAI_BASE_URL "))
        assert model.stdout.read().split() == ["Bearer", "test-key"]
    project.execute("worker", "git", "ls-remote", "--exit-code", "git://git/app.git", "env/mint")


def test_web_ui_is_published(ports: dict[str, int]) -> None:
    assert httpx.get(f"http://127.0.0.1:{ports['temporal-ui:8080']}", trust_env=False, timeout=60).is_success


def test_first_commands_of_the_manual_work_on_empty_volumes(
    project: ComposeProject, deployment: Deployment
) -> None:
    start, follow_logs, *sagas = find_block("docker compose up --build").splitlines()
    project.down("--volumes")
    project.run_shell(start)
    with kill_on_exit(project.launch_shell(follow_logs)) as logs:
        read_until(logs, "polls the task queue")
    project.run_shell("\n".join(sagas))
    assert deployment.list_environment("first") == ENVIRONMENT
    assert "build-1.txt" in project.execute("worker", "ls", "/data").split()
    project.execute("worker", "rescind", "doctor")

    # An operator on the host uses the default ports, which only the engine's network namespace has.
    variables = re.findall(r"`((?:TEMPORAL_ADDRESS|RESCIND_LEDGER_DSN)=\S+)`", MANUAL)
    show = (sys.executable, "starter.py", "show", "provision-first")
    project.engine.run("env", *variables, *show, cwd=ROOT)
