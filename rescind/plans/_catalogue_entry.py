"""What the catalogue says of a tool: for a person, a program or a planner that chooses tools."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from datetime import timedelta
from enum import StrEnum
from functools import cache
from pathlib import Path
from typing import Any, TypeAlias

from pydantic import BaseModel, ConfigDict, Field

from rescind.adapters._undoable import lacks
from rescind.approvals import approvals_for
from rescind.contract._catalogue import AnyTool
from rescind.contract._grade import CertifiedGrade
from rescind.contract._tool import Risk
from rescind.plans._schema import described_schema

ProvenGrade = CertifiedGrade
"""Its name in `rescind.plans`."""

GradeOf: TypeAlias = Callable[[str], CertifiedGrade]
"""Looks up what a tool's certificate proves, by the tool's name."""


def certified(folder: Path) -> GradeOf:
    """Look grades up in a folder of certificates, which is read when the first one is asked for.

    A tool without a certificate is unverified; one with several has the worst of them.
    """

    @cache
    def grades() -> Mapping[str, CertifiedGrade]:
        from rescind.testing import certified_grades, read_certificates  # noqa: PLC0415  (no run of a saga needs it)

        return certified_grades(read_certificates(folder))

    return lambda tool: grades().get(tool, CertifiedGrade.UNVERIFIED)


class ToolClass(StrEnum):
    """A tool's place in a saga: compensatable steps, then a point of no return, then retriable ones."""

    READ = "read"
    COMPENSATABLE = "compensatable"
    RETRIABLE = "retriable"
    IRREVERSIBLE = "irreversible"


def unverified(_: str) -> CertifiedGrade:
    """The grade of a tool without a certificate."""
    return CertifiedGrade.UNVERIFIED


class CatalogueEntry(BaseModel):
    """One tool of the catalogue.

    Attributes:
        name: The tool's name, by which a plan calls it.
        description: What it does and what its undo does.
        tool_class: `class` in JSON.
        risk: How bad it is when it does the wrong thing.
        is_reversible: Whether it has an undo.
        approvals: How many people have to approve a step of it.
        is_checked: Whether the world is asked just before the call if it can still succeed.
        grade: How well its undo restores; None where there is no undo.
        undo_within: For how long after the commit it can be undone; None is for ever, or never without an undo.
        timeout: How long one attempt may take.
        lacks: What can't be told of its steps, for want of a part of its declaration.
        request: JSON Schema of its arguments.
        result: JSON Schema of its result.
    """

    model_config = ConfigDict(frozen=True)

    name: str
    description: str
    tool_class: ToolClass = Field(serialization_alias="class")
    risk: Risk
    is_reversible: bool
    approvals: int
    is_checked: bool
    grade: CertifiedGrade | None
    undo_within: timedelta | None
    timeout: timedelta
    lacks: list[str] = []
    request: dict[str, Any]
    result: dict[str, Any]


def is_final(tool: AnyTool, arguments: object = None) -> bool:
    """Whether what the tool does, with these arguments, can't be taken back."""
    return not (tool.is_reversible or tool.read_only) or tool.stands(arguments) or tool.loses(arguments)


def class_of(tool: AnyTool) -> ToolClass:
    """The class of a tool; one that is retried until it succeeds is retriable, undo or not."""
    if tool.read_only:
        return ToolClass.READ
    if tool.retriable:
        return ToolClass.RETRIABLE
    return ToolClass.COMPENSATABLE if tool.is_reversible else ToolClass.IRREVERSIBLE


def entry_of(tool: AnyTool, grade_of: GradeOf = unverified) -> CatalogueEntry:
    """What the catalogue says of a tool."""
    return CatalogueEntry(
        name=tool.name,
        description=tool.description,
        tool_class=class_of(tool),
        risk=tool.risk,
        is_reversible=tool.is_reversible,
        approvals=approvals_for(tool),
        is_checked=tool.check is not None,
        grade=grade_of(tool.name) if tool.is_reversible else None,
        undo_within=tool.undo_within,
        timeout=tool.timeout,
        lacks=lacks(tool),
        request=described_schema(tool.request_type, "validation"),
        result=described_schema(tool.result_type, "serialization"),
    )


def entries(tools: Iterable[AnyTool], grade_of: GradeOf = unverified) -> list[CatalogueEntry]:
    """What the catalogue says of all its tools, by name."""
    return sorted((entry_of(tool, grade_of) for tool in tools), key=lambda entry: entry.name)
