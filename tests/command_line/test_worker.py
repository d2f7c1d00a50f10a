"""worker.py as people use it: how it starts, how it stops, and what it says when it can't."""

import json
import os
import signal
import subprocess
import uuid
from pathlib import Path

import psycopg
import pytest

from embedded import Description, Stack, isolated, running
from tests.docs.errors.sockets import get_refused_address
from tests.support.application import Application
from tests.support.forked import read_until
from tests.support.own_worker import start_own_worker
from tests.support.polling import wait_until

pytestmark = pytest.mark.release


WAIT_AT_GATE = """
create function wait_at_gate() returns int language plpgsql as $$
begin
    while not pg_try_advisory_xact_lock_shared(17) loop perform pg_sleep(0.05); end loop;
    return 1;
end $$
"""


def test_sigterm_finishes_the_step(idle_application: Application) -> None:
    """SIGTERM in mid-step lets the step finish: one attempt, exit code 0, and the next worker goes on after it."""
    one, name = Application(idle_application.environment), f"w-{uuid.uuid4().hex[:8]}"
    held = ("--up", f'CREATE TABLE "{name}" AS SELECT wait_at_gate()', "--down", f'DROP TABLE "{name}"')
    words = ("--name", name, *held, "--pre-approve=chat.notify", "--on=ecs", "--task-queue", one.task_queue)
    with psycopg.connect(json.loads(one.environment["RESCIND_DATABASES"])["app"], autocommit=True) as gate:
        gate.execute(WAIT_AT_GATE)
        gate.execute("select pg_advisory_lock(17)")
        with one.worker() as worker, one.started("starter.py", "provision", *words) as starter:
            at_gate = "select from pg_stat_activity where wait_event = 'PgSleep'"
            wait_until(lambda: gate.execute(at_gate).rowcount or starter.poll() is not None, 120)
            assert starter.poll() is None, starter.communicate()
            worker.send_signal(signal.SIGTERM)
            read_until(worker, "Finishing the running steps")
            gate.execute("select pg_advisory_unlock(17)")
            said, _ = worker.communicate()
            assert (worker.returncode, "WARNING" in said) == (0, False), said
            with one.worker():
                rest, _ = starter.communicate()
    assert starter.returncode == 0, rest
    assert "attempt 2" not in rest


def test_idle_worker_exits_130_on_ctrl_c(idle_application: Application) -> None:
    """Ctrl-C ends an idle worker with 130."""
    with Application(idle_application.environment).worker() as worker:
        worker.send_signal(signal.SIGINT)
        said, _ = worker.communicate(timeout=60)
        assert worker.returncode == 130, said


def test_second_worker_finds_the_stand_ins(idle_application: Application, stack: Description) -> None:
    """Where the environment names no server, the running stand-ins are used, and it says which.

    It is a fresh worker with the sandbox, the whole workflow package and all tools: it starts.
    """
    bare = Application(isolated(idle_application.environment, stack.directory))
    with bare.started("worker.py", "--directory", str(stack.directory)) as worker:
        said = read_until(worker, "polls the task queue 'rescind'")
    assert (
        f"{stack.services['temporal'].address}, namespace default, local services in {stack.directory}"
        in said
    )


def test_worker_without_server_exits_4_and_names_address(idle_application: Application) -> None:
    """Without a server it ends with 4 and names the address that it tried."""
    ran = idle_application.run("worker.py", TEMPORAL_ADDRESS=get_refused_address())
    assert ran.code == 4, ran
    assert get_refused_address() in ran.err


def test_worker_without_usable_ledger_exits_4_with_cause(idle_application: Application) -> None:
    """Without a ledger, with an unknown database, and with a database that has none, it ends with 4 and says which."""
    unset = idle_application.run("worker.py", RESCIND_LEDGER_DSN="")
    absent = idle_application.environment["RESCIND_LEDGER_DSN"].replace("/ledger", "/absent")
    away = idle_application.run("worker.py", RESCIND_LEDGER_DSN=absent)
    admin = idle_application.environment["RESCIND_LEDGER_ADMIN_DSN"]
    empty = idle_application.run("worker.py", RESCIND_LEDGER_DSN=admin.replace("/ledger", "/postgres"))
    assert (unset.code, away.code, empty.code) == (4, 4, 4), (unset, away, empty)
    assert "RESCIND_LEDGER_DSN is not set" in unset.err
    assert "ledger is unreachable" in away.err
    assert "rescind ledger install" in empty.err


def test_embedded_worker_starts_and_stops_its_own_services(
    idle_application: Application, tmp_path: Path
) -> None:
    """With --embedded it brings up the stand-ins, ignores an environment that names others, and ends them with it."""
    words = ("--embedded", "--directory", str(tmp_path), "--ui-port", "0")
    elsewhere = {"TEMPORAL_ADDRESS": get_refused_address()}
    with idle_application.started("worker.py", *words, **elsewhere) as worker:
        said = read_until(worker, "polls the task queue")
        assert str(tmp_path.resolve()) in said
        assert running(tmp_path) is not None
        worker.terminate()
        rest, _ = worker.communicate(timeout=90)
    assert worker.returncode == 0, rest
    assert running(tmp_path) is None


EMBEDDED = ("worker.py", "--embedded", "--ui-port", "0")


def test_module_that_binds_a_port_is_imported_once_beside_the_metrics(
    stack: Description, tmp_path: Path
) -> None:
    step = "import socket; SERVER = socket.create_server(('127.0.0.1', 0)); print('bound')"
    flags = (f"--directory={stack.directory}", "--metrics=127.0.0.1:0")
    with start_own_worker(tmp_path, step, "-m", "worker", "--embedded", *flags) as worker:
        said = read_until(worker, f"process {worker.pid} polls the task queue")
        os.killpg(worker.pid, signal.SIGINT)
        rest, _ = worker.communicate()
    assert worker.returncode == 130, rest
    assert said.splitlines().count("bound") == 1
    assert "WARNING" not in said


@pytest.mark.parametrize("flag", ["--unknown", "--metrics=nowhere"])
def test_bad_input_starts_no_local_services(flag: str, tmp_path: Path) -> None:
    with start_own_worker(tmp_path, "", *EMBEDDED, flag) as worker:
        said, _ = worker.communicate()
    assert worker.returncode == 2, said
    assert not (tmp_path / ".rescind").exists()


def test_failed_import_stops_the_local_services(tmp_path: Path) -> None:
    with start_own_worker(tmp_path, "raise ValueError", *EMBEDDED) as worker:
        said, _ = worker.communicate()
    assert worker.returncode == 1, said
    assert not (tmp_path / ".rescind" / "stack.json").exists()


def test_sigkill_stops_the_local_services_although_a_module_forked(tmp_path: Path) -> None:
    step = "import os, signal\nif not os.fork(): signal.pause()"
    with start_own_worker(tmp_path, step, *EMBEDDED) as worker:
        try:
            read_until(worker, "polls the task queue")
            services = running(tmp_path / ".rescind")
            worker.kill()
            wait_until(lambda: len(services.dead()) == len(services.services), 60)
            with Stack(services.directory, ui_port=0):
                pass  # the directory is not locked
        finally:
            os.killpg(worker.pid, signal.SIGKILL)


def test_local_worker_with_a_policy_waits_for_a_signed_approval_despite_pre_approve(
    idle_application: Application, tmp_path: Path
) -> None:
    key, policy = tmp_path / "key", tmp_path / "operators.toml"
    subprocess.run(["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", key], check=True)
    public_key = key.with_suffix(".pub").read_text().strip()
    policy.write_text(f'[people.anna]\nkeys = ["{public_key}"]\n[[rules]]\ntools = "*"\npre_approval = false')
    settings = {"RESCIND_OPERATORS": str(policy), "RESCIND_DIRECTORY": str(tmp_path / "data")}
    local = Application(isolated(idle_application.environment, tmp_path) | settings)
    flags = ("--name", "guarded", "--on", "ecs", "--pre-approve", "chat.notify")
    with local.started("worker.py", "--embedded", "--ui-port", "0") as worker:
        read_until(worker, "polls the task queue")
        with local.started("starter.py", "provision", *flags) as starter:
            read_until(starter, "waits for approval until")
            approval = local.run("starter.py", "approve", "provision-guarded", RESCIND_SSH_KEY=str(key))
            assert approval.code == 0, approval
            output, _ = starter.communicate(timeout=60)
        worker.terminate()
        worker.communicate(timeout=90)
    assert starter.returncode == 0, output
