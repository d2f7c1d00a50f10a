"""Hostile or odd surroundings: taken ports, locales, proxies, accounts, stale files, other programs."""

import os
import shutil
import socket
import subprocess
import sys
from collections.abc import Generator
from contextlib import contextmanager
from pathlib import Path

import psutil
import psycopg
import pytest

from embedded import Stack, StandInError, environment
from rescind_dev.ports import choose, is_free
from rescind_dev.postgres import remove_stale_lock
from tests.embedded.up import up
from tests.support.polling import wait_until
from tests.support.stack_fixture import server_binary_variables


@contextmanager
def taken_port() -> Generator[int]:
    """A port that this process listens on."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        yield listener.getsockname()[1]


def test_occupied_requested_port_fails_start_and_names_its_owner(tmp_path: Path) -> None:
    """Nothing is started, and the message names the port and who has it."""
    with taken_port() as port, pytest.raises(StandInError) as refused:
        Stack(tmp_path, ui_port=port).start()
    assert str(refused.value).startswith(
        f"Port {port}, requested for the Web UI, is taken by process {os.getpid()} ("
    )
    assert not (tmp_path / "stack.json").exists()
    assert not (tmp_path / "temporal.db").exists()


def test_occupied_remembered_port_is_replaced_and_free_ones_are_kept(tmp_path: Path) -> None:
    """Another one is chosen; those that are free are kept."""
    memory = tmp_path / "ports.json"
    first = choose(["a", "b"], memory, {})
    with socket.create_server(("127.0.0.1", first["a"])):
        second = choose(["a", "b"], memory, {})
    assert second["a"] != first["a"]
    assert second["b"] == first["b"]
    assert choose(["a", "b"], memory, {}) == second


def test_occupied_preferred_port_is_replaced_by_distinct_free_ports(tmp_path: Path) -> None:
    """Any free one is taken instead, never one that another name has."""
    with taken_port() as port:
        chosen = choose(["ui", "other"], tmp_path / "ports.json", {"ui": port, "other": port})
    assert port not in chosen.values()
    assert len(set(chosen.values())) == 2


def test_corrupt_ports_file_is_ignored(tmp_path: Path) -> None:
    """It is as if there were none."""
    memory = tmp_path / "ports.json"
    memory.write_text('{"a": "no port"')
    assert is_free(choose(["a"], memory, {})["a"])


def test_stack_starts_as_non_root_user_with_invalid_locale(tmp_path: Path) -> None:
    """PostgreSQL and the rest run without root too, under a locale that does not exist."""
    prefix: tuple[str, ...] = ()
    if os.geteuid() == 0:
        if not shutil.which("unshare"):
            pytest.skip("root without unshare can't become another user that may read this folder")
        prefix = ("unshare", "--user", "--map-user=1000", "--map-group=1000")
    odd = {**os.environ, "LC_ALL": "xx_XX.nothing", "LANG": "yy_YY"}
    with up(tmp_path / "data", environment=odd, prefix=prefix) as started:
        found = started.ready()
        with psycopg.connect(environment(found)["RESCIND_LEDGER_ADMIN_DSN"]) as connection:
            assert connection.execute("select lower('ÄÖ'), 'ä' < 'z'").fetchone() == ("äö", False)


@pytest.mark.parametrize(
    "content",
    [f"{os.getpid()}\n/somewhere\n", "999999999\n", "", "nonsense\n"],
    ids=["our own", "nobody's", "empty", "nonsense"],
)
def test_postmaster_file_is_removed_only_if_it_names_another_program(tmp_path: Path, content: str) -> None:
    """One that names another program is removed; the rest is left to PostgreSQL itself."""
    lock = tmp_path / "postmaster.pid"
    lock.write_text(content)
    remove_stale_lock(tmp_path)
    assert lock.exists() == (str(os.getpid()) not in content)


def test_postmaster_file_of_zombie_process_is_removed(tmp_path: Path) -> None:
    """It is removed: a killed server whose parent has not looked yet still has its number."""
    lock = tmp_path / "postmaster.pid"
    with subprocess.Popen(["sleep", "60"]) as killed:
        lock.write_text(f"{killed.pid}\n/somewhere\n")
        killed.kill()
        wait_until(lambda: psutil.Process(killed.pid).status() == psutil.STATUS_ZOMBIE)
        remove_stale_lock(tmp_path)
    assert not lock.exists()


def test_stack_starts_despite_stale_files(tmp_path: Path) -> None:
    """A half-made data folder, a lock file and a description of processes long gone do not matter."""
    (tmp_path / "postgres").mkdir()
    (tmp_path / "postgres" / "PG_VERSION").write_text("18\n")
    (tmp_path / "lock").write_text("1\n")
    (tmp_path / "stack.json").write_text('{"pid": 1')
    (tmp_path / "aws.jsonl").write_text('{"torn')
    with Stack(tmp_path, ui_port=0) as stack:
        assert stack.description.ready


def test_start_without_git_exits_1_and_reports_missing_git(tmp_path: Path) -> None:
    """The message says that git is missing, and everything is stopped again."""
    (tmp_path / "bin").mkdir()
    nothing = {**os.environ, **server_binary_variables(), "PATH": str(tmp_path / "bin")}
    with up(tmp_path / "data", environment=nothing) as started:
        assert started.process.wait(90) == 1
        assert "git is missing" in started.said()


def test_python_without_the_venv_module() -> None:
    """Nothing of the stand-ins needs it."""
    script = (
        "import sys; sys.modules['venv'] = None; sys.modules['ensurepip'] = None; import embedded.commands"
    )

    subprocess.run([sys.executable, "-c", script], check=True, cwd=Path(__file__).parents[2])
