"""The current servers start on the data folder that a release's `rescind dev` or `make up` has left."""

import asyncio
import os
import subprocess
import sys
import zipfile
from collections.abc import Generator
from contextlib import contextmanager
from pathlib import Path

import pytest
from temporalio.client import Client

import embedded
from embedded.world import difference
from rescind.ledger import Ledger
from rescind_dev import Description, settings
from rescind_dev.isolated import isolated
from rescind_dev.state import running
from tests.compat.discovery import ROOT
from tests.compat.released.compare import FOLDER, find_breaks, list_releases, load_snapshot
from tests.compat.released.samples.ferry import read_log
from tests.compat.released.samples.record_cinema import CinemaSession
from tests.embedded.test_kill import leave_something, still_there
from tests.rescind.sagas import until
from tests.support.commands import long_deadlines
from tests.support.polling import wait_until
from tests.support.stack_fixture import server_binary_variables

__all__ = ["long_deadlines"]

pytestmark = [
    pytest.mark.release,
    pytest.mark.parametrize("release", list_releases("fake_services.zip")),
]


@pytest.fixture
def released(release: str, tmp_path: Path) -> Path:
    """The release's packages, extracted because the servers' watchdog runs as a script."""
    for path in (FOLDER / f"rescind-{release}.zip", FOLDER / release / "fake_services.zip"):
        with zipfile.ZipFile(path) as archive:
            archive.extractall(tmp_path / "released")
    return tmp_path / "released"


@contextmanager
def run_servers(source: Path, command: str, data: Path) -> Generator[None]:
    """Run a module's command with the packages in `source`, until the block ends."""
    log = data.with_suffix(".out")
    arguments = [sys.executable, "-u", "-m", *command.split(), f"--directory={data}", "--ui-port=0"]
    environment = isolated(os.environ, data) | server_binary_variables()
    with log.open("w") as out:
        process = subprocess.Popen(arguments, cwd=source, env=environment, stdout=out, stderr=out)
    try:
        wait_until(lambda: "Ctrl-C" in log.read_text() or process.poll() is not None, 180)
        assert process.poll() is None, log.read_text()
        yield
    finally:
        process.terminate()
        process.wait()


async def connect_session(data: Path) -> CinemaSession:
    environment = settings(running(data, Description)) | {"INSTALLED": "1"}
    return CinemaSession(await Client.connect(environment["TEMPORAL_ADDRESS"]), environment, data.parent)


async def test_waiting_saga_continues_and_its_incident_is_closed(
    release: str, released: Path, tmp_path: Path
) -> None:
    async def is_wait_shown() -> bool:
        await session.show_waiting_saga()
        return not find_breaks(load_snapshot(f"{release}/cinema_commands.json"), session.commands)

    data = tmp_path / "data"
    with run_servers(released, "rescind dev", data):
        session = await connect_session(data)
        async with session.run_worker(released):
            await session.leave_saga_waiting()
            notes = await session.fetch_agent_notes()
    (opened,) = read_log("alerts", tmp_path)

    with run_servers(ROOT, "rescind dev", data):
        session = await connect_session(data)
        async with session.run_worker():
            await until(is_wait_shown)
        session.environment["DEPLOYED"] = "1"
        async with session.run_worker(), asyncio.timeout(300):
            await session.client.get_workflow_handle("ada").result()
            await session.sweep_until_alerted("close")
            assert await session.fetch_agent_notes() == notes
        async with Ledger(session.environment["RESCIND_LEDGER_DSN"], connections=1) as ledger:
            verified = await ledger.verify()
    assert (verified.sagas, verified.differences) == (2, [])
    assert session.read_logs() == {"ada": "hold print", "ben": "hold"}
    assert read_log("alerts", tmp_path) == [opened, opened.replace("open:", "close:")]


async def test_fake_services_keep_their_data(released: Path, tmp_path: Path) -> None:
    data = tmp_path / "data"
    with run_servers(released, "embedded up", data):
        variables = embedded.environment(embedded.running(data))
        await leave_something(variables)
        before = await still_there(variables)
    with run_servers(ROOT, "embedded up", data):
        after = await still_there(embedded.environment(embedded.running(data)))
    assert difference(before, after) == []
    assert after.buckets["kept"].tags == {"owner": "me"}
