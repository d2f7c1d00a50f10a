"""The deployment guide and the runbook work as written, on servers that `rescind dev` did not prepare."""

import asyncio
import json
import os
import re
import shlex
import subprocess
import sys
import threading
from collections.abc import Iterator
from contextlib import ExitStack
from http.server import BaseHTTPRequestHandler, HTTPServer
from itertools import takewhile
from pathlib import Path

import psycopg
import pytest

from rescind_dev._temporary import run_temporary_temporal
from rescind_dev.ports import LOOPBACK
from rescind_dev.postgres import binaries
from tests.docs.pages import replace_text, text, write_files, write_project
from tests.docs.test_quick_start_page import is_shown, read_transcript
from tests.rescind.ledger.postgres import Server
from tests.rescind.namespaces import new_namespace
from tests.support.forked import kill_on_exit, start
from tests.support.logs import keep_log
from tests.support.polling import wait_until

pytestmark = pytest.mark.release

DEPLOYMENT, RUNBOOK = "docs/tutorial.md", "docs/runbook.md"
PATIENCE_SECONDS = 200
VARYING = (
    r"\d{4}-\d\d-\d\d \d\d:\d\d|[0-9a-f-]{32,}|version \d+\.\S+|(?<=sweeper: )(has not run yet|last sweep .*)"
)


class Shell:
    """The reader's shell in the generated project. `addresses` maps the pages' servers to the test's."""

    def __init__(self, project: Path, addresses: dict[str, str], alerts: list[dict], cleanup: ExitStack):
        self.project, self.addresses, self.alerts, self.cleanup = project, addresses, alerts, cleanup
        path = os.pathsep.join((str(Path(sys.executable).parent), str(binaries()), os.defpath))
        self.environment = {"PATH": path, "HOME": str(project), "USER": "anna", "TZ": "UTC", "COLUMNS": "110"}
        self.log = project / "worker.log"

    def localize(self, words: str) -> str:
        for shown, real in self.addresses.items():
            words = words.replace(shown, real)
        assert "example.com" not in words
        return words

    def run(self, command: str) -> subprocess.CompletedProcess[str]:
        return subprocess.run(
            ["bash", "-c", self.localize(command)],
            cwd=self.project,
            env=self.environment,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            timeout=PATIENCE_SECONDS,
            check=False,
        )

    def start_worker(self) -> None:
        with self.log.open("w") as log:
            self.worker = start(
                [sys.executable, "production_worker.py"], self.environment, out=log, cwd=self.project
            )
        keep_log(self.log)
        self.cleanup.enter_context(kill_on_exit(self.worker))

    def follow(self, page: str, *, until: str | None = None) -> None:
        """Run the page's transcripts, or the part before the command `until`, and compare their output.

        Of the tutorial, only the deployment is run.
        """
        transcript = read_transcript(text(page).rpartition("\n## Deploy it\n")[2])
        for command, shown in takewhile(lambda entry: entry[0] != until, transcript):
            if command.startswith("export "):
                self.environment |= dict(word.split("=") for word in shlex.split(self.localize(command))[1:])
            elif command == "python production_worker.py &":
                self.start_worker()
            elif command.endswith(" &"):
                process = start(command.split()[:-1], self.environment, cwd=self.project)
                self.cleanup.enter_context(kill_on_exit(process))
            elif command.startswith(("rescind doctor", "rescind show sale")):  # these follow background work
                wait_until(lambda c=command, s=shown: self.matches(s, self.run(c).stdout), PATIENCE_SECONDS)
            else:
                assert self.matches(shown, self.run(command).stdout), command

    def deploy_generated_project(self) -> None:
        """Follow the guide with the quick start's workflow in its worker, and place one order."""
        worker = self.project / "production_worker.py"
        replace_text(worker, "from steps", "from activities")
        replace_text(worker, "from tickets import", "from workflow import PlaceOrder as")
        replace_text(worker, '"tickets"', '"orders"')
        self.follow(DEPLOYMENT, until="rescind doctor --task-queue tickets")
        wait_until(lambda: self.run("rescind doctor --task-queue orders").returncode == 0, PATIENCE_SECONDS)
        assert self.run("python starter.py 31 chair").returncode == 0

    def matches(self, shown: str, output: str) -> bool:
        sys.stdout.write(output)  # shown on a failure
        return is_shown(*(re.sub(VARYING, "VARIES", each) for each in (self.localize(shown), output)))

    def wait_for_log(self, expected: str) -> None:
        wait_until(lambda: expected in self.log.read_text(), PATIENCE_SECONDS)

    def wait_for_alert(self, expected: str) -> list[dict]:
        wait_until(lambda: any(expected in alert["text"] for alert in self.alerts), PATIENCE_SECONDS)
        return [alert for alert in self.alerts if expected in alert["text"]]

    def read_states(self, saga: str) -> list[str]:
        return [step["state"] for step in json.loads(self.run(f"rescind show {saga} --json").stdout)["steps"]]


def serve_pager(alerts: list[dict], cleanup: ExitStack) -> str:
    """Start a pager that fails its first request, and return its URL."""

    class Handler(BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            alerts.append(json.loads(self.rfile.read(int(self.headers["Content-Length"]))))
            self.send_response(503 if len(alerts) == 1 else 204)
            self.end_headers()

    server = cleanup.enter_context(HTTPServer((LOOPBACK, 0), Handler))
    threading.Thread(target=server.serve_forever).start()
    cleanup.callback(server.shutdown)
    return f"http://{LOOPBACK}:{server.server_port}"


def serve_database(cleanup: ExitStack) -> str:
    """Start a server whose `admin` is no superuser, and on which the workers need their password."""
    server = cleanup.enter_context(Server())
    rules = server.directory / "data/pg_hba.conf"
    rules.write_text(f"host all orders_worker all scram-sha-256\n{rules.read_text()}")
    with psycopg.connect(server.dsn(), autocommit=True) as connection:
        connection.execute("select pg_reload_conf()")
        connection.execute("create database shop")
        connection.execute("create role admin login createrole; grant create on database shop to admin")
    return f"{LOOPBACK}:{server.port}"


@pytest.fixture
def shell(tmp_path: Path) -> Iterator[Shell]:
    write_project(tmp_path)
    write_files(DEPLOYMENT, tmp_path)
    alerts: list[dict] = []
    with ExitStack() as cleanup:
        temporal = cleanup.enter_context(run_temporary_temporal())
        with asyncio.Runner(loop_factory=asyncio.new_event_loop) as runner:  # keeps the session's loop
            namespace = runner.run(new_namespace(temporal, "shop"))
        addresses = {
            "db.example.com": serve_database(cleanup),
            "https://pager.example.com": serve_pager(alerts, cleanup),
            "https://rescind.example.com": "https://console.invalid",
            "temporal.example.com:7233": temporal,
            "NAMESPACE=shop": f"NAMESPACE={namespace}",
            "namespace shop": f"namespace {namespace}",
        }
        yield Shell(tmp_path, addresses, alerts, cleanup)


def test_deployed_sale_alerts_the_pager_and_is_resumed(shell: Shell) -> None:
    shell.follow(DEPLOYMENT)
    assert "rescind resume" in shell.wait_for_alert("account is frozen")[0]["text"]
    assert shell.read_states("sale-53") == ["applied"] * 3
    assert shell.read_states("sale-54") == ["applied", "applied", "absent", "applied"]  # one payout


def test_production_worker_ships_an_order_and_finishes_its_step_on_sigterm(shell: Shell) -> None:
    wait_for_file = "while not Path('respond').exists(): time.sleep(0.05)"
    replace_text(shell.project / "shop.py", "time.sleep(15)", wait_for_file)
    shell.deploy_generated_project()
    assert not re.search("WARNING|ERROR", shell.log.read_text())

    command = [sys.executable, "starter.py", "19", "sofa"]
    with kill_on_exit(start(command, shell.environment, cwd=shell.project)):
        shell.wait_for_log("The sofa is paid")
        shell.worker.terminate()
        shell.wait_for_log("Beginning worker shutdown")
        (shell.project / "respond").touch()
        assert shell.worker.wait(PATIENCE_SECONDS) == 0
    assert shell.read_states("order-19") == ["applied", "applied"]


@pytest.mark.timeout(900)
def test_runbook_prints_shown_alert_and_output(shell: Shell) -> None:
    shell.deploy_generated_project()
    shell.follow(RUNBOOK)
    failed, *delivered = shell.wait_for_alert("order-32 needs an operator")
    assert delivered == [failed]
    assert shell.matches(text(RUNBOOK).split("```text\n")[1].partition("```")[0], failed["text"])
    cleared = shell.wait_for_alert("order-32: all resolved")[0]
    assert (failed["is_all_clear"], cleared["is_all_clear"]) == (False, True)
    assert (cleared["saga"], cleared["incident_key"]) == (failed["saga"], failed["incident_key"])

    shell.run("python starter.py 35 safe")
    command = [sys.executable, "starter.py", "34", "lamp"]
    with kill_on_exit(start(command, shell.environment, cwd=shell.project)):
        shell.wait_for_log("the courier is unavailable")
        for line in "".join(re.findall(r"```sh\n(.*?)```", text(RUNBOOK), re.DOTALL)).splitlines():
            is_retry = "retry --tool" in line  # it skips the refund that was refused
            result = shell.run(f"{line.partition('#')[0]} --yes")
            assert result.returncode == (3 if is_retry else 0), result.stdout
    assert shell.read_states("order-31") == ["undone"] * 3
    assert shell.read_states("order-34")[:2] == ["resolved"] * 2
