"""The structure of a declaration file. The package's docstring describes each key."""

from typing import Annotated, Literal

from pydantic import BaseModel, BeforeValidator, Field, JsonValue

Identifier = Annotated[str, Field(pattern=r"^[a-z][a-z0-9_]*$", examples=["my_name"])]
Expression = Annotated[str, Field(examples=["$request.path"])]
Texts = Annotated[list[str], BeforeValidator(lambda value: [value] if isinstance(value, str) else value)]


class _Section(BaseModel, frozen=True, extra="forbid", strict=True):
    pass


class Action(_Section, frozen=True):
    """A call of the server's `tool`, of a `local` file operation, or of a program to `run`."""

    tool: str | None = None
    local: str | None = None
    run: Annotated[list[JsonValue], Field(min_length=1)] | None = None
    arguments: dict[str, JsonValue] = {}
    when: Expression | None = None


class Read(Action, frozen=True):
    """An action without side effects. One that only has `select` computes a value from earlier reads."""

    select: JsonValue = "$value"
    absent: Texts = []
    each: Expression | None = None
    if_changed: str | None = None

    @property
    def is_computed(self) -> bool:
        """Whether the read calls nothing."""
        return self.tool is None and self.local is None and self.run is None


class UndoAction(Action, frozen=True):
    """One action of a compensation."""

    residue: str | None = None


class Requirement(_Section, frozen=True):
    """A condition without which the write is rejected."""

    that: Expression
    otherwise: str = Field(alias="else", min_length=1, examples=["The record is locked."])


Reads = dict[
    str,
    Annotated[Read, BeforeValidator(lambda value: {"select": value} if isinstance(value, str) else value)],
]


class Rule(_Section, frozen=True):
    """What a declaration says about one tool."""

    name: Identifier | None = None
    reads: bool = False
    risk: Literal["low", "medium", "high", "critical"] | None = None
    timeout: float = Field(default=15, gt=0, le=3600)
    acts_on: Texts = []
    conflicts_on: Texts = []
    before: Reads = {}
    state: Reads = {}
    require: list[Requirement] = []
    added_arguments: dict[str, JsonValue] = Field(default={}, alias="with")
    applied: Expression | None = None
    find: Read | None = None
    exists: Read | None = None
    undo: list[UndoAction] = []
    partly_undone: Expression | None = None


class Server(_Section, frozen=True):
    """What holds for all tools of the server."""

    name: str | None = None
    synchronous: bool = False
    unordered: bool = False
    max_provider_delay: float | None = Field(default=None, ge=0, le=86_400)
    cwd: Expression | None = None
    environment: Texts = []


class Variable(_Section, frozen=True):
    """A value from the environment, available as `vars.NAME`."""

    env: str = Field(min_length=1, examples=["CRM_PROJECT"])
    default: str | None = None


class DeclarationFile(_Section, frozen=True):
    """A whole declaration."""

    name: Identifier
    version: int = Field(default=1, ge=1, lt=2**31)
    server: Server = Server()
    vars: dict[str, Variable] = {}
    tools: dict[str, Rule]

    def get_state_reads(self, name: str) -> dict[str, Read]:
        """Return the reads that a tool's undo compares. Without `state`, a current `find` serves as one."""
        rule = self.tools[name]
        return rule.state or ({"found": rule.find} if rule.find and self.server.synchronous else {})
