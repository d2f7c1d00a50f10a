"""Which engine is used for containers, and the image that is made for it."""

import os
import platform
import signal
import socket
import sys
import tempfile
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path

import pytest

from embedded import StandInError, environment, running
from embedded.demo_image import IMAGE, connected, find_busybox, unfit
from embedded.engine import choose_provider
from embedded.world._docker import read_containers
from rescind.ledger import install
from tests.support.application import LEDGER_LOGIN, Application
from tests.support.containers import ENGINE_SETTING, none_stays
from tests.support.polling import wait_until
from tests.support.private_docker import own_engine, why_no_engine
from tests.support.stack_fixture import fresh_stack

needs_engine = pytest.mark.skipif(not ENGINE_SETTING, reason="RESCIND_DOCKER_SOCKET is not set")


@pytest.fixture
def listener() -> Iterator[socket.socket]:
    """A socket named docker.sock, whose `accept` raises `BlockingIOError` unless a client has connected."""
    # The path of a socket has to be short.
    with tempfile.TemporaryDirectory(dir="/tmp") as folder, socket.socket(socket.AF_UNIX) as bound:
        bound.bind(f"{folder}/docker.sock")
        bound.listen()
        bound.setblocking(False)
        yield bound


@pytest.mark.parametrize("setting", [{}, {"RESCIND_DOCKER_SOCKET": ""}], ids=["unset", "empty"])
def test_no_socket_is_opened_without_the_setting(listener: socket.socket, setting: dict[str, str]) -> None:
    path = Path(listener.getsockname())
    usual = dict.fromkeys(("DOCKER_HOST", "RESCIND_DOCKER_HOST"), f"unix://{path}")
    found = choose_provider(usual | {"XDG_RUNTIME_DIR": str(path.parent)} | setting, system=path)
    assert (found.name, found.socket) == ("ecs", None)
    with pytest.raises(BlockingIOError):
        listener.accept()


def test_requested_engine_that_does_not_respond_stops_the_start(tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setenv("RESCIND_DOCKER_SOCKET", str(tmp_path / "missing"))
    with pytest.raises(StandInError, match="RESCIND_DOCKER_SOCKET"), fresh_stack(tmp_path):
        pass
    assert running(tmp_path) is None


def test_workers_get_the_requested_engine_or_an_impossible_one(stack) -> None:
    """Without an address, Docker's client and the container tool would fall back to the machine's engine."""

    def list_engines(path: Path | None) -> list[Path]:
        containers = stack.containers.model_copy(update={"socket": path})
        variables = environment(stack.model_copy(update={"containers": containers}), {})
        return [
            Path(variables[name].removeprefix("unix://")) for name in ("RESCIND_DOCKER_HOST", "DOCKER_HOST")
        ]

    assert [path.parent for path in list_engines(None)] == [Path(os.devnull)] * 2
    assert list_engines(Path("/requested.sock"))[0] == Path("/requested.sock")


@needs_engine
def test_directory_with_docker_steps_says_how_to_continue_and_that_works(tmp_path: Path, monkeypatch) -> None:
    name = f"kept{os.getpid()}"

    def list_containers() -> list[str]:
        return [container for container in read_containers(ENGINE_SETTING) if container.startswith(name)]

    @contextmanager
    def run_application() -> Iterator[Application]:
        with fresh_stack(tmp_path) as stack:
            assert not [note for note in stack.description.notes if "Docker" in note]
            application = Application(environment(stack.description), "kept")
            install(application.environment["RESCIND_LEDGER_ADMIN_DSN"], workers=[LEDGER_LOGIN])
            with application.worker():
                yield application

    with none_stays(name):
        with run_application() as application:
            options = ("--on=docker", "--network=none", "--pre-approve=chat.notify", "--task-queue=kept")
            assert application.run("starter.py", "provision", f"--name={name}", *options).code == 0
        with monkeypatch.context() as patch:
            patch.delenv("RESCIND_DOCKER_SOCKET")
            with fresh_stack(tmp_path):
                assert any("RESCIND_DOCKER_SOCKET=" in note for note in running(tmp_path).notes)
        assert len(list_containers()) == 1
        with run_application() as application:
            application.run(
                "starter.py", "undo", f"provision-{name}", "--note=done", "--yes", "--leave=chat.notify"
            )
        assert list_containers() == []


@pytest.mark.skipif(bool(why_no_engine()), reason=why_no_engine())
def test_stacks_that_start_together_can_all_use_an_empty_engine() -> None:
    with own_engine() as address, ThreadPoolExecutor(4) as pool:
        providers = pool.map(choose_provider, [{"RESCIND_DOCKER_SOCKET": address}] * 4)
        assert [provider.name for provider in providers] == ["docker"] * 4


def test_programs_that_do_not_fit(tmp_path: Path) -> None:
    """Only a static program of the engine's own machine can be an image's only file; the reason is told."""
    script = tmp_path / "busybox"
    script.write_text("#!/bin/sh\n")
    assert unfit(script, "amd64") == "is not a 64-bit little-endian ELF program"
    if sys.platform == "linux":
        shell = Path("/bin/sh").resolve()
        assert unfit(shell, platform.machine()) == "is linked dynamically"
        assert unfit(shell, "riscv64") == "does not match the engine's architecture (riscv64)"


@needs_engine
def test_demo_image_runs_becomes_healthy_and_stops_on_sigterm() -> None:
    """It is made without a pull, runs, becomes healthy, which its page answers for, is seen, and needs no kill."""
    found = choose_provider(os.environ)
    assert found.name == "docker", found.why
    assert found.socket is not None
    with connected(found.socket) as client:
        name = f"rescind-test-{os.getpid()}"
        made = client.containers.run(
            f"{IMAGE}:2", detach=True, name=name, network_mode="none", labels={"rescind.key": "k"}
        )
        try:
            wait_until(lambda: client.containers.get(name).health == "healthy", 120)
            seen = read_containers({"RESCIND_DOCKER_SOCKET": str(found.socket)})[name]
            assert (seen.image, seen.state) == (f"{IMAGE}:2", "running")
            assert seen.labels == {"rescind.demo": "2", "rescind.key": "k"}
            made.stop(timeout=50)
            assert made.wait()["StatusCode"] != 128 + signal.SIGKILL
        finally:
            made.remove(force=True)
        assert name not in read_containers({"RESCIND_DOCKER_SOCKET": str(found.socket)})
        assert find_busybox(str(client.version()["Arch"]))[0] is not None
