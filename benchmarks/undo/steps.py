"""Loads tasks and vendor capabilities from the YAML files in this package."""

import re
from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass, replace
from functools import cache
from pathlib import Path
from typing import Any, TypeAlias

import yaml
from pydantic import TypeAdapter, ValidationError

DATA_DIRECTORY = Path(__file__).parent

Values: TypeAlias = dict[str, int | str]


@dataclass(frozen=True)
class VendorCapabilities:
    """A vendor's capabilities for one collection. `vendors.yaml` documents the fields."""

    offers: str
    back: str
    keys: bool = False
    search: bool = False

    @property
    def has_lookup(self) -> bool:
        """Whether a call's outcome can be looked up, by reference or by reading the changed record."""
        return self.search or self.offers == "change"


@dataclass(frozen=True)
class Step:
    """A serializable vendor call.

    Attributes:
        verb: `make`, `change` or `add`.
        where: The vendor and collection, such as `hotels/bookings`.
        record: The ID of the target record. Empty for `make`.
        what: The values to write or the amounts to add.
        world: The base URL of this run's vendors.
    """

    verb: str
    where: str
    record: str
    what: Values
    world: str = ""

    def __str__(self) -> str:
        target = f"{self.where}/{self.record}" if self.record else self.where
        return f"{self.verb} {target} {format_values(self.what)}"

    @property
    def offer(self) -> VendorCapabilities:
        """The capabilities of the step's vendor."""
        return load_capabilities()[self.where]

    def with_base_url(self, world: str) -> Step:
        """Return a copy that targets a run's base URL."""
        return replace(self, world=world)


@dataclass(frozen=True)
class Task:
    """A business task whose steps must be applied completely or not at all."""

    name: str
    steps: tuple[Step, ...]


@dataclass(frozen=True)
class Job:
    """The input of one execution of a task.

    Attributes:
        name: The caller's ID for the work, such as an order number. A restart uses it again.
        resource: Names the data that the steps change. Jobs with the same resource must take turns.
        steps: The steps, which target this execution's base URL.
    """

    name: str
    resource: str
    steps: list[Step]


class InvalidTaskError(ValueError):
    """A task file is invalid. Nothing was run."""


def format_values(values: Values) -> str:
    """Format values in task file syntax, sorted by name."""
    return " ".join(f"{name}={value}" for name, value in sorted(values.items()))


@cache
def load_capabilities() -> dict[str, VendorCapabilities]:
    """Return the capabilities of each collection."""
    return {
        collection: VendorCapabilities(**fields)
        for collection, fields in _read_yaml(DATA_DIRECTORY / "vendors.yaml").items()
    }


@cache
def load_initial_state() -> dict[str, dict[str, Values]]:
    """Return the vendors' records at the start of a task."""
    loaded: dict[str, dict[str, Values]] = _read_yaml(DATA_DIRECTORY / "initial_state.yaml")
    return loaded


def load_tasks(folder: Path = DATA_DIRECTORY / "tasks") -> list[Task]:
    """Return all tasks in file order.

    Raises:
        InvalidTaskError: There are no tasks, or a task is invalid.
    """
    loaded = [task for path in sorted(folder.glob("*.yaml")) for task in _parse_task_file(path)]
    if not loaded:
        raise InvalidTaskError(
            f"{folder} has no tasks: put a file there like those in {DATA_DIRECTORY / 'tasks'}"
        )
    if problems := [problem for task in loaded for problem in _find_task_errors(task)]:
        raise InvalidTaskError("; ".join(problems))
    return loaded


_TASK_FILE_ADAPTER = TypeAdapter(dict[str, list[str]])


def _parse_task_file(path: Path) -> Iterator[Task]:
    try:
        raw = _TASK_FILE_ADAPTER.validate_python(_read_yaml(path), strict=True)
    except (yaml.YAMLError, ValidationError) as error:
        raise InvalidTaskError(f"{path}: each task must be a name with a list of steps. {error}") from error
    for name, lines in raw.items():
        yield Task(name, tuple(_parse_step(name, line) for line in lines))


def _read_yaml(path: Path) -> Any:
    return yaml.safe_load(path.read_text())


_STEP_PATTERN = re.compile(r"(\w+) ([\w-]+/[\w-]+)(?:/([\w-]+))?((?: [\w-]+=[^\s=]+)+)")


def _parse_step(task: str, line: str) -> Step:
    match = _STEP_PATTERN.fullmatch(line)
    if not match:
        raise InvalidTaskError(
            f"{task}: {line!r} is not a valid step; write it like 'change crm/customers/ada level=gold'"
        )
    verb, collection, record, pairs = match.groups("")
    if (
        collection not in load_capabilities()
        or load_capabilities()[collection].offers != verb
        or (verb == "make" and record)
    ):
        raise InvalidTaskError(
            f"{task}: no vendor offers {line!r}; {DATA_DIRECTORY / 'vendors.yaml'} lists the operations"
        )
    values = dict(pair.split("=") for pair in pairs.split())
    return Step(verb, collection, record, {name: _parse_value(value) for name, value in values.items()})


def _parse_value(raw: str) -> int | str:
    return int(raw) if raw.lstrip("-").isdigit() else raw


def _find_task_errors(task: Task) -> Iterator[str]:
    if not 2 <= len(task.steps) <= 8:
        yield f"{task.name}: it has {len(task.steps)} steps, but a task needs two to eight"
    if len({str(step) for step in task.steps}) < len(task.steps):
        yield f"{task.name}: duplicate steps cannot be distinguished; remove or change one"
    changed = Counter((step.where, step.record) for step in task.steps if step.verb == "change")
    for collection, record in (target for target, count in changed.items() if count > 1):
        yield f"{task.name}: two steps change {collection}/{record}; write them as one"
    for step in task.steps:
        known = load_initial_state().get(step.where, {}).get(step.record, {})
        if step.verb != "make" and step.what.keys() - known.keys():
            yield f"{task.name}: initial_state.yaml has no such record, or no such value: {step}"
