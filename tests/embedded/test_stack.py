"""Starting, finding and stopping the stand-ins."""

import json
import signal
import socket
import threading
from pathlib import Path

import httpx
import psycopg
import pytest
from temporalio.client import Client

from embedded import AlreadyRunningError, Description, Stack, StandInError, StandInFailedError, running
from embedded.state import recorded
from rescind_dev.ports import LOOPBACK, answers, choose, is_free, remembered
from tests.embedded.up import processes_of, up, wait_until_gone
from tests.support.polling import wait_until


async def test_every_server_in_stack_environment_responds(
    stack: Description, stack_environment: dict[str, str]
) -> None:
    """Each address of the environment is a server that works."""
    client = await Client.connect(stack_environment["TEMPORAL_ADDRESS"], namespace="default")
    assert await client.service_client.check_health()
    async with httpx.AsyncClient(trust_env=False, timeout=60, follow_redirects=True) as browser:
        page = await browser.get(stack.web_ui)
        behind = await browser.get(f"{stack.web_ui}/api/v1/namespaces/default")
    assert "<!doctype html>" in page.text
    assert behind.json()["namespaceInfo"]["name"] == "default"
    logins = {
        stack_environment["RESCIND_LEDGER_DSN"]: ("rescind_ledger_worker", "ledger", "UTF8"),
        stack_environment["RESCIND_LEDGER_ADMIN_DSN"]: ("postgres", "ledger", "UTF8"),
        json.loads(stack_environment["RESCIND_DATABASES"])["app"]: ("app", "app", "UTF8"),
    }
    for dsn, expected in logins.items():
        with psycopg.connect(dsn) as connection:
            asked = "select current_user, current_database(), current_setting('server_encoding')"
            assert connection.execute(asked).fetchone() == expected
            (isolation,) = connection.execute("show transaction_isolation").fetchone() or ()
            assert isolation == ("repeatable read" if expected[0] == "app" else "read committed")


def test_history_is_kept_for_a_month(stack: Description) -> None:
    """The namespace's retention is 30 days, not the dev server's one day."""
    ports = json.loads((stack.directory / "ports.json").read_text())
    url = f"http://127.0.0.1:{ports['temporal-http']}/api/v1/namespaces/default"
    assert (
        httpx.get(url, trust_env=False, timeout=60).json()["config"]["workflowExecutionRetentionTtl"]
        == "2592000s"
    )


def test_secrets_are_readable_by_their_owner_only(stack: Description) -> None:
    """No other user of the machine gets the databases' password from the folder."""
    for name in ("password", "stack.json"):
        assert (stack.directory / name).stat().st_mode & 0o077 == 0


def test_second_start_fails_and_identifies_running_stack(stack: Description) -> None:
    """It refuses, names the process and the Web UI, and leaves the first as it is."""
    with pytest.raises(AlreadyRunningError) as refused:
        Stack(stack.directory).start()
    error = refused.value
    assert (error.directory, error.pid, error.web_ui) == (stack.directory, stack.owner.pid, stack.web_ui)
    assert f"process {stack.owner.pid}" in str(error)
    assert running(stack.directory) == stack


def test_second_up_command_exits_1_and_prints_running_web_ui(stack: Description) -> None:
    """`up` on the same folder ends at once with exit code 1 and says where the first is."""
    with up(stack.directory) as second:
        assert second.process.wait(60) == 1
        assert stack.web_ui in second.said()


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT])
def test_stopped_by_a_signal(tmp_path: Path, number: signal.Signals) -> None:
    """Exit code 0, no process left, every port free, nobody finds it any more."""
    with up(tmp_path / "data") as started:
        found = started.ready()
        assert started.end(number) == 0
        assert "All fake services are stopped; their data is kept." in started.said()
    assert processes_of(found) == []
    assert running(tmp_path / "data") is None
    assert recorded(tmp_path / "data") is None
    assert all(is_free(service.port) for service in found.services.values())


def test_stopped_while_it_starts(tmp_path: Path) -> None:
    """SIGTERM before anything is ready ends it cleanly, and the next start works on the same folder."""
    with up(tmp_path / "data") as started:
        wait_until((tmp_path / "data" / "log").exists)
        assert started.end(signal.SIGTERM) == 0
    with up(tmp_path / "data") as again:
        again.ready()


def test_one_server_dies(tmp_path: Path) -> None:
    """`up` says what its process served and where its log is, stops the others and ends with exit code 1."""
    with up(tmp_path / "data") as started:
        found = started.ready()
        sandbox = found.services["sandbox"].process.process()
        assert sandbox is not None
        sandbox.kill()
        assert started.process.wait(60) == 1
        said = " ".join(started.said().split())
        assert "Exited unexpectedly: sandbox, mail, stripe. All servers are stopped." in said
        assert said.count("sandbox.log") == 1
    wait_until_gone(found)


@pytest.mark.trial
def test_server_is_restarted_if_its_port_is_taken_during_startup(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A server that ends since another program listens on one of its ports by now is started again."""
    log = tmp_path / "log" / "temporal.log"

    def release(holder: socket.socket) -> None:
        wait_until(lambda: log.exists() and "address already in use" in log.read_text())
        holder.close()

    def taken(*arguments) -> dict[str, int]:
        chosen = choose(*arguments)
        holder = socket.create_server((LOOPBACK, chosen["temporal"]))
        threading.Thread(target=release, args=(holder,)).start()
        return chosen

    monkeypatch.setattr("rescind_dev.ports.choose", taken)
    with Stack(tmp_path, ui_port=0) as stack:
        assert answers(stack.description.services["temporal"].port)
    assert log.read_text().count("address already in use") == 1


@pytest.mark.trial
@pytest.mark.parametrize("name", ["temporal-http", "postgres"])
def test_port_that_stays_taken_after_it_was_chosen_is_replaced(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, name: str
) -> None:
    holders = []

    def choose_and_take_once(*arguments) -> dict[str, int]:
        chosen = choose(*arguments)
        if not holders:
            holders.append(socket.create_server((LOOPBACK, chosen[name])))
        return chosen

    monkeypatch.setattr("rescind_dev.ports.choose", choose_and_take_once)
    with Stack(tmp_path, ui_port=0) as stack, holders[0] as holder:
        assert remembered(tmp_path / "ports.json")[name] != holder.getsockname()[1]
        assert running(tmp_path) == stack.description
        assert all(answers(service.port) for service in stack.description.services.values())


def test_failed_server_start_reports_its_output_and_stops_stack(tmp_path: Path) -> None:
    """The error shows what the server said; all others are stopped again."""
    (tmp_path / "temporal.db").write_text("This is no database. " * 100)
    stack = Stack(tmp_path, ui_port=0)
    with pytest.raises(StandInFailedError, match="file is not a database") as failed:
        stack.start()
    assert failed.value.name == "temporal"
    assert recorded(tmp_path) is None
    with pytest.raises(StandInError, match="not started"):
        _ = stack.description
