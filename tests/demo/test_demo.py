"""The demo passes on its own and fails if external state differs after a rollback."""

import os
import re
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import AbstractContextManager
from pathlib import Path

import httpx
import psutil
import pytest

from embedded import environment, isolated, running
from embedded.environment import only
from embedded.world import snapshot
from embedded.world._aws import s3_client
from tests.docs.pages import text
from tests.support.containers import ENGINE_SETTING, none_stays
from tests.support.forked import kill_on_exit, read_until, start
from tests.support.stack_fixture import fresh_stack


def demo(directory: Path, *args: str, **settings: str) -> AbstractContextManager[subprocess.Popen[str]]:
    """The demo as a process; killed at the end if it still runs."""
    variables = isolated(os.environ, directory) | {"COLUMNS": "80", "PYTHONUNBUFFERED": "1"}
    variables |= ENGINE_SETTING | settings
    return kill_on_exit(
        start([sys.executable, "-m", "demo", "--directory", str(directory), *args], variables)
    )


@pytest.fixture(autouse=True)
def no_container_stays() -> Iterator[None]:
    """The demo leaves containers for people to look at."""
    with none_stays("demo-"):
        yield


def test_demo_runs_every_scenario_and_exits_0(tmp_path: Path) -> None:
    """The three stories come first, residue is reported, and the hand-written saga fails only on termination."""
    with demo(tmp_path, "--every") as process:
        output, _ = process.communicate()
        assert process.returncode == 0, output
    rows = [[cell.strip() for cell in line.split("│")[2:4]] for line in output.splitlines() if "│" in line]
    assert rows == [
        *[["nothing", "nothing"]] * 3,
        ["reservation, payment, parcel", "nothing"],
        ["9 of 12", "12 of 12"],
    ]
    assert max(map(len, output.splitlines())) <= 80
    scenes = [" ".join(scene.split()) for scene in re.split(r"\n\d+/17 ", output)[1:]]
    broken, fixed, outage, lookup, blind, rejected, _, trip, planned = scenes[:9]
    assert re.search(r"Plan branch, bucket, schema, deploy, announce Failed .* tasks failed to start", broken)
    assert "Undone schema, bucket, branch," in broken
    assert re.search(r"Created branch .* container \S+ Waiting .* Approved .* Committed message ", fixed)
    assert re.search(r" 451 .* Undone create_invoice, set_status, .* Notified Order \S+ failed", outage)
    assert "hotels.book_stay applied (found by the lookup)" in lookup
    assert re.search(r"book_blind_stay in doubt Notified .* Operator .* Verified ", blind)
    assert rejected.startswith("Infrastructure")
    assert "not before Monday" in rejected
    assert rejected.count(" undone ") == 4
    assert output.count("\nVerified ") == 13
    assert "12.00 EUR" in trip
    assert re.search(
        r"Goal .* Plan .* Created .* Waiting .* Failed .* Steps .* Notified .* Verified ", planned
    )
    assert planned.count(" undone ") == 4
    assert "make up" in output.splitlines()[-1]
    assert running(tmp_path) is None
    with fresh_stack(tmp_path) as again:
        world = snapshot(environment(again.description))
    assert sorted(name.rpartition("-")[2] for name in world.buckets) == [
        "fix",
        "fixed",
    ]  # the agents' commits
    assert [booking.who.rpartition("-")[2] for booking in world.bookings.values()] == ["lookup"] * 2
    assert [invoice.status for invoice in world.invoices.values()] == ["open"]
    assert all(score in text("README.md") for score in rows[-1])


def test_demo_reports_injected_leftover_and_exits_3(tmp_path: Path) -> None:
    """A bucket that somebody makes by hand while a run fails is called left behind, and the code is not 0."""
    with fresh_stack(tmp_path) as stack, demo(tmp_path, "--runs", "1") as process:
        with only(settings := environment(stack.description)):
            s3 = s3_client(settings["RESCIND_S3_ENDPOINT"])
        read_until(process, "agent-demo-")
        process.send_signal(signal.SIGSTOP)  # so that it takes its second snapshot after the bucket exists
        s3.create_bucket(Bucket="planted-by-hand")
        process.send_signal(signal.SIGCONT)
        output, _ = process.communicate()
        assert process.returncode == 3, output
    assert "\nDIFFERENT " in output
    assert "planted-by-hand" in output


def test_demo_up_restarts_killed_worker_and_exits_0_on_sigterm(tmp_path: Path) -> None:
    """`up` prints addresses and pids, replaces a worker that was killed, and stops all on SIGTERM with 0.

    The worker and the console get the user's operator policy.
    """
    policy = tmp_path / "operators.toml"
    policy.write_text("[people.anna]")
    arguments = ("up", "--directory", str(tmp_path), "--ui-port", "0")
    with demo(tmp_path, *arguments, RESCIND_OPERATORS=str(policy)) as process:
        output = read_until(process, "Ctrl-C finishes")
        found = running(tmp_path)
        assert found is not None
        assert found.web_ui in output
        console = (
            next(line for line in output.splitlines() if "Rescind console" in line).split("│")[2].strip()
        )
        assert "Nothing needs an operator" in httpx.get(console, trust_env=False, timeout=60).text
        for program in ("Rescind console", " worker "):
            pid = next(line for line in output.splitlines() if program in line).split("│")[3]
            assert psutil.Process(int(pid)).environ()["RESCIND_OPERATORS"] == str(policy)
        worker = next(line for line in output.splitlines() if " worker " in line).split("│")[3].strip()
        os.kill(int(worker), 9)
        assert f"Worker {worker} exited" in read_until(process, "restarted as")
        process.terminate()
        rest, _ = process.communicate(timeout=90)
        assert process.returncode == 0, rest
    assert running(tmp_path) is None
