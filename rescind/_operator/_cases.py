"""Groups the open cases by tool and kind of problem, for the console's start page and `unresolved`."""

import asyncio
import hashlib
import re
import shlex
from collections.abc import Collection, Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from datetime import datetime
from typing import Literal, TypeAlias

from temporalio.api.workflowservice.v1 import DescribeNamespaceRequest
from temporalio.client import Client
from temporalio.service import RPCError

from rescind._core.contract._tool_names import format_tool_name
from rescind._core.ledger._search import SagaSearch
from rescind._core.protocol._cases import Case
from rescind._core.protocol._formatting import format_command
from rescind._core.protocol._guidance import GUIDANCE
from rescind._core.protocol._payloads import GENERIC_SETTLE_ACTIVITY
from rescind._core.temporal_reads._namespace import fetch_namespace_id
from rescind._operator._connection import ServerConnector
from rescind._operator._errors import Stopped
from rescind.ledger import Ledger

CaseKind: TypeAlias = Literal[
    "failed",
    "incomplete",
    "unfinished",
    "stuck",
    "no_undo",
    "in_doubt",
    "held",
    "disputed",
    "unrepeated",
    "stalled",
    "approval",
]

_NAMES_TIMEOUT_SECONDS = 3.0

_LABELS: dict[CaseKind, str] = {
    "failed": "failed",
    "stuck": "undo stuck",
    "no_undo": GUIDANCE[Case.NO_UNDO].label,
    "in_doubt": GUIDANCE[Case.IN_DOUBT].label,
    "unrepeated": GUIDANCE[Case.UNREPEATED].label,
    "stalled": "no progress",
    "approval": "waits for approval",
}
_BULK_VERBS: dict[CaseKind, str] = {
    "failed": "resume",
    "unfinished": "resume",
    "stuck": "retry",
    "in_doubt": "retry",
}


@dataclass(frozen=True, slots=True)
class OpenCase:
    """Something that needs an operator. `step` is empty for a stall, and `tool` if none is at fault.

    `deadline` is when its wait or hold expires, and `started` is when its saga began. A step that `is_being_retried`
    keeps the kind that it had before. `settle_activity` is recorded for a step in doubt.
    """

    saga: str
    step: str
    tool: str
    kind: CaseKind
    since: datetime
    deadline: datetime | None
    started: datetime
    is_being_retried: bool = False
    settle_activity: str | None = None

    @property
    def lacks_lookup(self) -> bool:
        """Whether the step is in doubt and ran without a lookup, so that only an operator can settle it."""
        return self.settle_activity == GENERIC_SETTLE_ACTIVITY


@dataclass(frozen=True, slots=True)
class CaseGroup:
    """The cases of one namespace, tool and kind, oldest first."""

    namespace_id: str
    tool: str
    kind: CaseKind
    cases: list[OpenCase]

    @property
    def label(self) -> str:
        """The kind of problem, in words."""
        return _LABELS.get(self.kind, self.kind)

    @property
    def deadline(self) -> datetime | None:
        """When the first wait or hold expires."""
        return min((case.deadline for case in self.cases if case.deadline), default=None)

    @property
    def verb(self) -> str | None:
        """The command that takes `--tool` for these cases, or None if each needs a decision of its own."""
        if not self.tool or all(case.lacks_lookup for case in self.cases):
            return None
        return _BULK_VERBS.get(self.kind)

    @property
    def retried_count(self) -> int:
        """How many of the steps are being retried."""
        return sum(case.is_being_retried for case in self.cases)

    def format_preview_command(self, command: str) -> str | None:
        """Return the command that previews the bulk action, if there is one."""
        options = (f"--tool={format_tool_name(self.tool)}", "--dry-run")
        return self.verb and format_command(command, self.verb, options=options)


async def list_cases(ledger: Ledger) -> list[OpenCase]:
    """Return the open cases of all namespaces, oldest first."""
    return await SagaSearch(ledger).list_cases(list[OpenCase])


def group_cases(cases: Iterable[OpenCase]) -> list[CaseGroup]:
    """Return the groups, largest first."""
    groups: dict[tuple[str, str, CaseKind], list[OpenCase]] = {}
    for case in cases:
        groups.setdefault((get_namespace_id(case.saga), case.tool, case.kind), []).append(case)
    return sorted(
        (CaseGroup(*key, found) for key, found in groups.items()), key=lambda each: -len(each.cases)
    )


def get_namespace_id(ledger_id: str) -> str:
    """Return the ID of a saga's namespace."""
    return ledger_id.partition("/")[0]


def format_count(count: int, noun: str) -> str:
    """Return a number with a noun whose plural is regular."""
    return f"{count:,} {noun}{'' if count == 1 else 's'}"


def format_totals(cases: Sequence[OpenCase]) -> str:
    """Say how many cases there are, and in how many sagas if that differs."""
    total = format_count(len(cases), "open case")
    sagas = len({case.saga for case in cases})
    return total if sagas == len(cases) else f"{total} in {format_count(sagas, 'saga')}"


def compute_case_id(saga: str, step: str) -> str:
    """Return a name for a step that is short enough for a URL to hold a page's selection."""
    return hashlib.sha256(ascii((saga, step)).encode()).hexdigest()[:16]


@dataclass(slots=True)
class Namespaces:
    """The names of namespaces, which only Temporal has. `own_id` is that of the configured one, if it is known."""

    own_id: str | None = None
    names: dict[str, str] = field(default_factory=dict[str, str])

    async def learn(self, connect: ServerConnector, ids: Collection[str]) -> None:
        """Ask for the missing names, and do without them if Temporal is slow or down, or does not tell."""
        if set(ids) <= self.names.keys():
            return
        with suppress(Stopped, RPCError, TimeoutError):
            async with asyncio.timeout(_NAMES_TIMEOUT_SECONDS):
                client = (await connect()).client
                self.own_id = await fetch_namespace_id(client)
                self.names[self.own_id] = client.namespace
                await asyncio.gather(*(self._learn_name(client, each) for each in {*ids} - {*self.names}))

    async def _learn_name(self, client: Client, namespace_id: str) -> None:
        with suppress(RPCError):
            found = await client.workflow_service.describe_namespace(
                DescribeNamespaceRequest(id=namespace_id)
            )
            self.names[namespace_id] = found.namespace_info.name

    def get_name(self, namespace_id: str) -> str:
        """Return a namespace's name, or else its ID."""
        return self.names.get(namespace_id, namespace_id)

    def is_foreign(self, namespace_id: str) -> bool:
        """Return whether a namespace is known not to be the configured one."""
        return self.own_id not in (None, namespace_id)

    def direct_command(self, namespace_id: str, command: str) -> str:
        """Return how to invoke the program so that it acts in that namespace."""
        if self.is_foreign(namespace_id) and namespace_id in self.names:
            return f"TEMPORAL_NAMESPACE={shlex.quote(self.names[namespace_id])} {command}"
        return command

    def direct_advice(self, namespace_id: str, advice: str) -> str:
        """Do the same for the commands in a stall's stored advice, which are indented or in backticks."""
        program = self.direct_command(namespace_id, "rescind ")
        return re.sub(r"(?m)(^ +|`)rescind ", lambda match: match[1] + program, advice)
