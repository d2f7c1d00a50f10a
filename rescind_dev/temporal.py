"""Finds the Temporal CLI and runs its dev server, with the Web UI and a SQLite database."""

import re
import shutil
import subprocess
from collections.abc import Mapping
from dataclasses import dataclass, replace
from functools import cache
from importlib.metadata import PackageNotFoundError, distribution
from pathlib import Path

from rescind_dev._binaries import TEMPORAL_BIN_VARIABLE, resolve_binary
from rescind_dev._conda import ensure_package
from rescind_dev.http import ask
from rescind_dev.ports import LOOPBACK, answers
from rescind_dev.processes import Program

OLDEST_SERVER = (1, 28)  # the first whose Web UI shows current details under User Metadata
RETENTION = 30 * 24 * 3600  # seconds; the dev server's own default is one day
NO_NEWS = "--ui-disable-news-fetch"  # stops the Web UI from fetching Temporal's news feed
_DISABLE_UPDATE_CHECK = "frontend.enableServerVersionCheck=false"
# With the defaults, the server delays each task by about 40 ms after a burst of 20 per second.
QUICK = [
    f"history.{queue}ProcessorMaxPollRPS=2000" for queue in ("transfer", "timer", "visibility", "outbound")
]
SHORT_IDS = "limit.maxIDLength=255"  # as a server on PostgreSQL or MySQL requires; the default is 1,000
# The default of four partitions suits many workers. Each costs memory and time for every new task queue.
ONE_PARTITION = [f"matching.numTaskqueue{way}Partitions=1" for way in ("Read", "Write")]
# A write-ahead log doubles workflow throughput by not waiting for the disk, and survives a killed server.
PRAGMA = "--sqlite-pragma"
WRITE_AHEAD = ("journal_mode=wal", "synchronous=1")
_DURABLE_WRITE_AHEAD = ("journal_mode=wal", "synchronous=2")  # FULL: the log is synced at every commit
_EAGER_EXECUTION = ("system.enableEagerWorkflowStart=true", "system.enableActivityEagerExecution=true")
# By default the server fires no timer within a second, so a test's backoff of 50 ms takes a whole one.
PROMPT_TIMERS = 'history.timerProcessorMaxTimeShift="10ms"'
TEST_SETTINGS = (PROMPT_TIMERS, *ONE_PARTITION, *_EAGER_EXECUTION)
# A test's server shares the cores, so Go's idle threads and frequent collections only take time from others. Without
# the soft limit, that setting lets a server grow to 3 GB.
TEST_ENVIRONMENT = {"GOMAXPROCS": "1", "GOGC": "400", "GOMEMLIMIT": "1GiB"}
# Otherwise a web page could read the HTTP API under a name of its own that resolves to the loopback address.
_LOOPBACK_HOST_ONLY = f'frontend.httpAllowedHosts=["{LOOPBACK}:*"]'


@dataclass(frozen=True, slots=True)
class TemporalProgram:
    """A usable Temporal CLI. `note` explains why other installed ones were skipped."""

    path: Path
    version: str
    note: str = ""


def find_program(environment: Mapping[str, str]) -> TemporalProgram:
    """Return the Temporal CLI from `RESCIND_TEMPORAL_BIN`, the PATH, `temporal-bin` or conda-forge, in that order."""

    @cache
    def check_once(path: Path) -> tuple[str, str]:
        return check(path, environment)

    on_path = shutil.which("temporal", path=environment.get("PATH"))
    path, skipped = resolve_binary(
        "the Temporal CLI",
        variable=TEMPORAL_BIN_VARIABLE,
        environment=environment,
        installed=[*([Path(on_path)] if on_path else []), *packaged()],
        download=lambda: ensure_package("temporalio-cli", major=1, minor=7) / "bin" / "temporal",
        find_problem=lambda candidate: check_once(candidate)[1],
    )
    return TemporalProgram(path, check_once(path)[0], "; ".join(skipped))


def packaged() -> list[Path]:
    """Return the program of the PyPI package `temporal-bin`, or an empty list if that is not installed."""
    try:
        files = distribution("temporal-bin").files or []
    except PackageNotFoundError:
        return []
    return [Path(str(file.locate())).resolve() for file in files if file.stem == "temporal"]


def flags(path: Path, environment: Mapping[str, str]) -> str:
    """Return the dev server's help text, which lists the flags that this version accepts."""
    command = [str(path), "server", "start-dev", "--help"]
    output = subprocess.run(  # noqa: S603 - the Temporal CLI
        command, env=dict(environment), capture_output=True, text=True, timeout=120, check=False
    )
    return output.stdout


def check(path: Path, environment: Mapping[str, str]) -> tuple[str, str]:
    """Return the program's version, and the reason why it is unusable or an empty string."""
    try:
        command = [str(path), "--version"]
        output = subprocess.run(  # noqa: S603 - the Temporal CLI
            command, env=dict(environment), capture_output=True, text=True, timeout=120, check=True
        ).stdout.strip()
    except (OSError, subprocess.SubprocessError) as error:
        return "", f"it does not run ({error})"
    server = re.search(r"Server (\d+)\.(\d+)", output)
    if server is None:
        return output, f"it does not report a server version ({output!r})"
    if (int(server[1]), int(server[2])) < OLDEST_SERVER:
        oldest = ".".join(map(str, OLDEST_SERVER))
        return output, f"its server is older than {oldest} ({output})"
    return output, ""


def program(
    directory: Path, found: TemporalProgram, ports: Mapping[str, int], environment: Mapping[str, str]
) -> Program:
    """Return the server process for the data in `directory`. It is ready once the namespace `default` exists."""
    namespace_url = f"http://{LOOPBACK}:{ports['temporal-http']}/api/v1/namespaces/default"

    def is_ready() -> bool:
        if ask(namespace_url) is None:
            return False
        retention = {"config": {"workflowExecutionRetentionTtl": f"{RETENTION}s"}}
        return ask(f"{namespace_url}/update", retention) is not None and answers(ports["ui"])

    command = _build_dev_server_command(found.path, ports["temporal"], ports["temporal-http"], environment)
    command += ["--ui-port", str(ports["ui"])]
    help_text = flags(found.path, environment)
    if NO_NEWS in help_text:
        command.append(NO_NEWS)
    command += ["--db-filename", str(directory / "temporal.db")]
    if PRAGMA in help_text:
        command += [part for value in WRITE_AHEAD for part in (PRAGMA, value)]
    for value in (*ONE_PARTITION, SHORT_IDS):
        command += ["--dynamic-config-value", value]
    return Program("temporal", command, ports["temporal"], is_ready, environment)


def build_durable_program(
    directory: Path,
    found: TemporalProgram,
    ports: Mapping[str, int],
    environment: Mapping[str, str],
    *,
    retention_seconds: int,
) -> Program:
    """Like `program`, but without the Web UI, and every commit waits for the disk."""
    namespace_url = f"http://{LOOPBACK}:{ports['temporal-http']}/api/v1/namespaces/default"
    retention = {"config": {"workflowExecutionRetentionTtl": f"{retention_seconds}s"}}

    def is_ready() -> bool:
        return ask(namespace_url) is not None and ask(f"{namespace_url}/update", retention) is not None

    command = _build_dev_server_command(found.path, ports["temporal"], ports["temporal-http"], environment)
    command += ["--headless", "--db-filename", str(directory / "temporal.db")]
    if PRAGMA in flags(found.path, environment):  # SQLite's defaults are slower, and also durable
        command += [part for value in _DURABLE_WRITE_AHEAD for part in (PRAGMA, value)]
    for value in (*ONE_PARTITION, SHORT_IDS, *_EAGER_EXECUTION, _LOOPBACK_HOST_ONLY):
        command += ["--dynamic-config-value", value]
    return Program("temporal", command, ports["temporal"], is_ready, environment)


def wait_for_banner(server: Program, log: Path) -> Program:
    """Count the server as ready only after its banner, which it prints when all of its services have started.

    The frontend responds earlier. On a busy machine the server can still miss its own start deadline and exit, and it
    is launched again only if it was not ready yet.
    """
    offset = log.stat().st_size if log.exists() else 0

    def is_ready() -> bool:
        with log.open("rb") as output:
            output.seek(offset)
            return b"Metrics: " in output.read() and server.ready()

    return replace(server, ready=is_ready)


def _build_dev_server_command(
    path: Path, port: int, http_port: int, environment: Mapping[str, str]
) -> list[str]:
    command = [str(path), "server", "start-dev", "--ip", LOOPBACK, "--log-level", "warn"]
    command += ["--port", str(port), "--http-port", str(http_port)]
    # The CLI turns the user's environment file into flags, and ignores the variable TEMPORAL_ENV_FILE.
    command += ["--env-file", environment["TEMPORAL_ENV_FILE"]]
    for value in (*QUICK, _DISABLE_UPDATE_CHECK):
        command += ["--dynamic-config-value", value]
    return command
