"""Points the worker at the local services, before it imports the steps if possible.

A step's module may create a client or a constant from the environment when it is imported. So `worker.py` calls
`prepare_local_services` first, and this module imports no step.
"""

import atexit
import gc
import os
import sys
from collections.abc import Callable, Iterable, Mapping
from contextlib import ExitStack
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from types import TracebackType
from typing import NoReturn

from rich.console import Console
from rich.text import Text

from command_line._import_settings import build_import_settings
from command_line._worker_flags import WorkerFlags, check_settings, parse_flags
from embedded import AlreadyRunningError, Description, Stack, StandInError, running
from embedded._ignored_settings import list_ignored_settings_notes
from embedded.environment import SUBNET, addresses
from embedded.found import use, use_running
from rescind.cli import ExitCode, Stopped, profile, run
from rescind.ledger import install
from rescind_dev.postgres import LEDGER_LOGIN

OWN_SERVERS = ExitStack()
"""Stops the servers that this process started."""

_SERVER_VARIABLES = ("TEMPORAL_ADDRESS", "TEMPORAL_PROFILE", "TEMPORAL_CONFIG_FILE")
_COMPOSE_ECS_ENDPOINT = "http://ecs:5000"
_ADVICE = "Create it inside a function, or use `make up`."
_EARLY_CLIENT_WARNING = (
    "WARNING: a module created a boto3 client when it was imported, before the local services were set up. "
    f"That client still uses your own AWS settings. {_ADVICE}"
)
_EARLY_IMPORT_WARNING = (
    "WARNING: the steps were imported while those settings were set. A client or constant that a module created from "
    f"them on import still uses them. {_ADVICE}"
)


@dataclass(frozen=True, slots=True)
class _Prepared:
    """The services that were chosen before the steps were imported, and how the process was started.

    Attributes:
        blank_profile: The empty Temporal configuration file of those services.
        import_settings: The variables that are set only while the modules are imported.
    """

    flags: WorkerFlags
    services: Description
    blank_profile: str
    shell: Mapping[str, str]
    working_directory: Path
    import_settings: Mapping[str, str]

    def let_modules_choose_server(self) -> None:
        """Give the variables that name a server the shell's values, since `load_dotenv()` sets only missing ones."""
        for name in _SERVER_VARIABLES:
            os.environ.pop(name, None)
        os.environ.update(_get_server_variables(self.shell))

    def restart_if_overruled(self, flags: WorkerFlags) -> None:
        """Start again if an imported module has chosen other servers, such as with `load_dotenv()`.

        The modules have read the wrong environment by now. The new start is given their choice, so it happens once.
        """
        if not flags.embedded and self._has_module_named_server():
            self._restart([], _get_server_variables(os.environ))
        if flags.directory != self.flags.directory:
            self._restart([f"--directory={flags.directory}"], {})

    def _has_module_named_server(self) -> bool:
        variables = _get_server_variables(os.environ)
        if variables == _get_server_variables(self.shell):
            return False
        if variables.get("TEMPORAL_CONFIG_FILE") == self.blank_profile:
            return False  # it chose the same services, with `find_local_services()`
        return bool(profile().address)

    def _restart(self, further_flags: list[str], further_variables: Mapping[str, str]) -> NoReturn:
        print_notes(
            ["A module chose other servers when it was imported, so the worker starts again for those."]
        )
        OWN_SERVERS.close()
        sys.stdout.flush()
        os.chdir(self.working_directory)
        arguments = [sys.executable, *sys.orig_argv[1:], *further_flags]
        os.execve(sys.executable, arguments, {**self.shell, **further_variables})  # noqa: S606  (keeps the PID)


def _get_server_variables(environment: Mapping[str, str]) -> dict[str, str]:
    return {name: environment[name] for name in _SERVER_VARIABLES if name in environment}


_prepared: list[_Prepared] = []  # at most one, until the worker's command takes it


def prepare_local_services() -> None:
    """Start or find the local services, if the command line asks for them. Exit as the command would if that fails."""
    flags = parse_flags()
    if flags is None:
        return
    shell = dict(os.environ)
    atexit.register(OWN_SERVERS.close)  # an import may raise before the command runs
    try:
        if flags.embedded:
            check_settings(flags)  # start no server for a worker that cannot run
        services = _switch_to_local_services(flags)
    except KeyboardInterrupt:
        sys.exit(ExitCode.INTERRUPTED)
    except Exception as error:  # noqa: BLE001  (`run` reports it, and chooses the exit code)
        run(_stop_servers_and_raise(error))
    if services is None:
        return
    import_settings = build_import_settings(shell, os.environ)
    os.environ.update(import_settings)
    blank_profile = os.environ["TEMPORAL_CONFIG_FILE"]
    prepared = _Prepared(flags, services, blank_profile, shell, Path.cwd(), import_settings)
    _prepared.append(prepared)
    if not flags.embedded:
        prepared.let_modules_choose_server()
    sys.excepthook = partial(_restart_or_report, sys.excepthook)


def _restart_or_report(
    report: Callable[..., object],
    kind: type[BaseException],
    error: BaseException,
    traceback: TracebackType | None,
) -> None:
    """Handle a failed import. A module that chose its own server may have missed one of the shell's accounts."""
    if _prepared and isinstance(error, Exception):
        prepared = _prepared.pop()
        prepared.restart_if_overruled(parse_flags() or prepared.flags)
    report(kind, error, traceback)


async def _stop_servers_and_raise(error: Exception) -> NoReturn:
    OWN_SERVERS.close()
    raise error


def use_local_services(flags: WorkerFlags) -> Description | None:
    """Point this process at the local services once the steps are imported. Return None if it uses other servers."""
    if not _prepared:
        return _switch_to_local_services(flags)
    prepared = _prepared.pop()
    prepared.restart_if_overruled(flags)
    # A module may have added accounts, such as with `load_dotenv()`.
    after_imports = dict(os.environ.items() - prepared.import_settings.items())
    use(prepared.services)
    print_notes(_list_settings_notes(after_imports))
    return prepared.services


def ignore_fake_subnet(directory: Path) -> None:
    """Unset the fake ECS's subnet if the worker uses another ECS, which would reject it.

    Compose and `python -m embedded address` set it along with the endpoint, and a user may replace only the endpoint.
    """
    if os.environ.get("RESCIND_ECS_SUBNETS") != SUBNET:
        return
    fake_endpoints = [_COMPOSE_ECS_ENDPOINT]
    if services := running(directory):
        fake_endpoints.append(addresses(services)["RESCIND_ECS_ENDPOINT"])
    if os.environ.get("RESCIND_ECS_ENDPOINT") not in fake_endpoints:
        del os.environ["RESCIND_ECS_SUBNETS"]


def print_notes(notes: Iterable[str]) -> None:
    """Print each note on one line."""
    for note in notes:
        Console().print(Text(note), soft_wrap=True)


def _switch_to_local_services(flags: WorkerFlags) -> Description | None:
    """Replace the shell's accounts. Without `--embedded`, only if the services run and no server is configured."""
    shell = dict(os.environ)
    client_notes = [_EARLY_CLIENT_WARNING] if _has_boto3_client() else []
    try:
        if flags.embedded:
            services: Description | None = _start_local_services(flags)
        else:
            services = use_running(flags.directory, named=profile().address)
    except StandInError as error:
        raise Stopped(str(error), ExitCode.UNREACHABLE) from None
    if services:
        print_notes([*services.notes, *_list_settings_notes(shell), *client_notes])
    return services


def _start_local_services(flags: WorkerFlags) -> Description:
    """Start the local services for the lifetime of this process, or reuse running ones."""
    try:
        services = OWN_SERVERS.enter_context(Stack(flags.directory, ui_port=flags.ui_port)).description
    except AlreadyRunningError:
        existing = running(flags.directory)
        if existing is None:
            raise
        services = existing
    use(services)
    install(os.environ["RESCIND_LEDGER_ADMIN_DSN"], workers=[LEDGER_LOGIN])
    return services


def _list_settings_notes(before: Mapping[str, str]) -> list[str]:
    """Name the settings that were just removed or replaced, and warn if a step's module could read them."""
    notes = list_ignored_settings_notes(before, os.environ)
    if notes and "activities" in sys.modules:
        notes.append(_EARLY_IMPORT_WARNING)
    return notes


def _has_boto3_client() -> bool:
    """Search the heap, since boto3 keeps no list. A client can have an account from `~/.aws` without any variable."""
    module = sys.modules.get("botocore.client")
    return module is not None and any(issubclass(type(each), module.BaseClient) for each in gc.get_objects())
