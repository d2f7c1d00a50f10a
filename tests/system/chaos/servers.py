"""The trial's six servers, on loopback. Each can be killed and started again on its data and port."""

import getpass
import os
import signal
import tempfile
from collections.abc import Callable, Generator, Mapping
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import Self

import httpx
import pymongo
import pymysql

from rescind_dev import temporal
from rescind_dev._conda import ensure_pinned_package
from rescind_dev._temporary import _start_server, _stop_server
from rescind_dev.isolated import isolated
from rescind_dev.ports import LOOPBACK, answers, choose
from rescind_dev.processes import Leashed, Program, run
from tests.support.polling import wait_until
from tests.support.postgres_cluster import DurablePostgres
from tests.support.real_servers import build_minio_environment, find_minio


class Server:
    """A server with the same `port`, `start` and `kill` as `DurablePostgres`. Use it as a context manager."""

    def __init__(self, port: int, build_program: Callable[[], Program], log: Path) -> None:
        self.port = port
        self._build_program, self._log = build_program, log
        self._process: Leashed | None = None

    def __enter__(self) -> Self:
        self.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.kill()

    def start(self) -> None:
        self._process = _start_server(self._build_program, self._log)

    def kill(self) -> None:
        if self._process:
            _stop_server(self._process, signal.SIGKILL)
            self._process = None


@dataclass(frozen=True)
class Servers:
    """The running servers by their names in `SERVERS`, and an environment without the user's credentials."""

    by_name: Mapping[str, Server | DurablePostgres]
    ledger: DurablePostgres
    environment: Mapping[str, str]

    @property
    def ports(self) -> dict[str, int]:
        return {name: server.port for name, server in self.by_name.items()}


@contextmanager
def run_servers(logs: Path) -> Generator[Servers]:
    """Start all servers, with an installed ledger and otherwise empty. MySQL and MongoDB come from conda-forge."""
    with ExitStack() as stack:
        home = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="chaos-")))
        environment = isolated({"PATH": os.environ["PATH"], "HOME": str(home)}, home)
        # The reservations keep other tests off a port while its server is down.
        names = ("temporal", "temporal-http", "address", "payment", "label")
        ports = choose(names, home / "ports.json", {}, stack)
        builders = {
            "temporal": _prepare_temporal(home, ports, environment, logs / "temporal.log"),
            "address": _prepare_mongodb(home, ports["address"], environment),
            "payment": _prepare_mysql(home, ports["payment"], environment),
            "label": _prepare_minio(home, ports["label"], environment),
        }
        servers = {name: Server(ports[name], build, logs / f"{name}.log") for name, build in builders.items()}
        servers |= {"ledger": DurablePostgres(), "stock": DurablePostgres()}
        for server in servers.values():
            stack.enter_context(server)
        servers["ledger"].install_ledger()
        _initiate_replica_set(ports["address"])
        with pymysql.connect(host=LOOPBACK, port=ports["payment"], user="root") as connection:
            connection.query("create database shop")
        yield Servers(servers, servers["ledger"], environment)


def _prepare_temporal(
    home: Path, ports: Mapping[str, int], environment: Mapping[str, str], log: Path
) -> Callable[[], Program]:
    found = temporal.find_program(os.environ)
    program = temporal.build_durable_program(
        home, found, ports, environment, retention_seconds=temporal.RETENTION
    )
    # The log survives a killed process without a sync at every commit, which would slow the backlog after an outage.
    command = [word.replace("synchronous=2", "synchronous=1") for word in program.command]
    return partial(temporal.wait_for_banner, replace(program, command=command), log)


def _prepare_mongodb(home: Path, port: int, environment: Mapping[str, str]) -> Callable[[], Program]:
    (home / "mongodb").mkdir()
    command = [str(ensure_pinned_package("mongodb", "8.0.23") / "bin/mongod"), f"--dbpath={home}/mongodb"]
    command += [f"--bind_ip={LOOPBACK}", f"--port={port}", "--nounixsocket", "--replSet=shop", "--quiet"]
    command += ["--wiredTigerCacheSizeGB=0.25", "--setParameter=diagnosticDataCollectionEnabled=false"]
    return partial(Program, "mongodb", command, port, partial(answers, port), environment, signal.SIGKILL)


def _initiate_replica_set(port: int) -> None:
    """Make the server a replica set, as in production. Only then does pymongo resend a write by itself."""
    with pymongo.MongoClient(LOOPBACK, port, directConnection=True) as client:
        members = [{"_id": 0, "host": f"{LOOPBACK}:{port}"}]
        client.admin.command("replSetInitiate", {"_id": "shop", "members": members})
        wait_until(lambda: client.admin.command("hello")["isWritablePrimary"])


def _prepare_mysql(home: Path, port: int, environment: Mapping[str, str]) -> Callable[[], Program]:
    command = [str(ensure_pinned_package("mysql-server", "9.6.0") / "bin/mysqld"), "--no-defaults"]
    command += [f"--datadir={home}/mysql", f"--user={getpass.getuser()}", "--performance-schema=OFF"]
    command += ["--skip-log-bin", "--tls-version="]  # without TLS, so that the proxy can find a COMMIT
    run([*command, "--initialize-insecure"], environment)
    command += [f"--bind-address={LOOPBACK}", f"--port={port}", f"--socket={home}/mysql.sock", "--mysqlx=OFF"]
    return partial(Program, "mysql", command, port, partial(answers, port), environment, signal.SIGKILL)


def _prepare_minio(home: Path, port: int, environment: Mapping[str, str]) -> Callable[[], Program]:
    def is_ready() -> bool:
        url = f"http://{LOOPBACK}:{port}/minio/health/cluster"
        return answers(port) and httpx.get(url, trust_env=False, timeout=60).is_success

    command = [find_minio(), "server", "--quiet", f"--address={LOOPBACK}:{port}", f"{home}/minio"]
    environment = {**environment, **build_minio_environment()}
    return partial(Program, "minio", command, port, is_ready, environment, signal.SIGKILL)
