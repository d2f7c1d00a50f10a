"""Reads a declaration from an explicit path or from the bundled ones, and reports its mistakes by line."""

import os
import re
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import mcp_types
from pydantic import ValidationError

from rescind import RescindError
from rescind.mcp.declarations._expressions import UncheckedFields
from rescind.mcp.declarations._grammar import DeclarationFile, Rule
from rescind.mcp.declarations._names import to_tool_name
from rescind.mcp.declarations._validation import Problem, RuleChecker
from rescind.parsing import Document, Unreadable, read_document
from rescind.parsing._error_messages import explain_validation_error
from rescind.parsing._input_text import read_input_text

_BUNDLED_DIRECTORY = Path(__file__).with_name("bundled")
_REQUEST_FIELD = re.compile(r'request\.(?:\\")?([\w-]+)')
_FLOW_COLLECTION = re.compile(r"""[^"#{\[]*+([{\[][^"#]*)""")
_UNQUOTED_EXPRESSION = re.compile(r"[\s,\[{](\$[^\s,\[\]{}]*+[\[{])")


class DeclarationError(RescindError):
    """A declaration has mistakes. Nothing was loaded.

    Attributes:
        problems: One message for each mistake, with the file, the line and the remedy.
    """

    def __init__(self, problems: list[str]) -> None:
        super().__init__("\n  ".join(["The declaration was not loaded:", *problems]))
        self.problems = problems


@dataclass(frozen=True, kw_only=True)
class Declaration:
    """A declaration that has been checked against a server's tools. Pass it to `DeclaredTools`.

    Attributes:
        warnings: Messages about rules that are valid but offer fewer guarantees, or that were left out.
    """

    warnings: list[str]
    file: DeclarationFile = field(repr=False)
    tools: Mapping[str, mcp_types.Tool] = field(repr=False)
    variables: Mapping[str, str] = field(repr=False)
    unchecked: Mapping[str, UncheckedFields] = field(repr=False)

    @property
    def name(self) -> str:
        """The first part of each tool's name."""
        return self.file.name

    @property
    def version(self) -> int:
        """The version that is stored with each change."""
        return self.file.version

    @property
    def environment(self) -> tuple[str, ...]:
        """The environment variables that select the server's data."""
        return tuple(self.file.server.environment)

    @property
    def reads(self) -> frozenset[str]:
        """The server's names of the tools that are declared read-only."""
        return frozenset(name for name, rule in self.file.tools.items() if rule.reads)

    @property
    def writes(self) -> frozenset[str]:
        """The server's names of the other declared tools."""
        return frozenset(self.file.tools) - self.reads

    def is_reversible(self, name: str) -> bool:
        """Return whether the server's tool with this name has a compensation."""
        return name in self.file.tools and bool(self.file.tools[name].undo)

    def hide_added_arguments(self, name: str, schema: dict[str, Any]) -> dict[str, Any]:
        """Return a tool's input schema without the arguments that its rule sets."""
        added = self.file.tools[name].added_arguments if name in self.file.tools else {}
        if not added:
            return schema
        return schema | {
            "properties": {
                key: item for key, item in schema.get("properties", {}).items() if key not in added
            },
            "required": [key for key in schema.get("required", ()) if key not in added],
        }


def load_declaration(path: str | os.PathLike[str], tools: Iterable[mcp_types.Tool]) -> Declaration:
    """Load a declaration and check it against all tools of the server.

    A declaration can run commands. Pass only a path that the user has chosen, never one found in a project.

    Raises:
        DeclarationError: The file cannot be read or has mistakes.
    """
    source = _Source(Path(path))
    declaration, problems = source.check(tools)
    if problems:
        raise DeclarationError(source.format_problems(problems))
    return declaration


def find_bundled_declaration(
    server_name: str, tools: Iterable[mcp_types.Tool], *, is_local: bool = True
) -> Declaration | None:
    """Return the bundled declaration for a server, without the rules that its tools' schemas do not support.

    A rule that is left out causes a warning, and its tool is undeclared. Each bundled file names the version of the
    server that it was tested with, and its `require` entries state which calls are refused.

    Args:
        server_name: The name that the server reports.
        tools: All tools of the server.
        is_local: Whether the server runs on this machine. If not, rules that run local commands are left out.
    """
    sources = map(_Source, sorted(_BUNDLED_DIRECTORY.glob("*.yaml")))
    source = next((source for source in sources if source.file.server.name == server_name), None)
    if source is None:
        return None
    declaration, problems = source.check(tools)
    problems += (  # an older release, whose responses and error messages differ
        Problem(("tools", name), "the server does not describe its results")
        for name, unchecked in declaration.unchecked.items()
        if unchecked
    )
    if not is_local:
        message = "it runs local commands, but the server is remote"
        problems += (Problem(("tools", name), message) for name in _list_rules_with_commands(source.file))
    reasons = {_get_tool_of(problem): problem.message for problem in reversed(problems)}
    rules = {name: rule for name, rule in source.file.tools.items() if name not in reasons}
    if not rules:
        return None
    return Declaration(
        warnings=[
            f"The bundled declaration {declaration.name} leaves {name} undeclared: {reason}"
            for name, reason in sorted(reasons.items())
            if name in declaration.tools
        ],
        file=source.file.model_copy(update={"tools": rules}),
        tools=declaration.tools,
        variables=declaration.variables,
        unchecked=declaration.unchecked,
    )


def _get_tool_of(problem: Problem) -> str:
    return str(problem.location[1])


def _list_rules_with_commands(file: DeclarationFile) -> Iterator[str]:
    for name, rule in file.tools.items():
        if any(action.run for action in (*rule.before.values(), *rule.state.values(), *rule.undo)):
            yield name


class _Source:
    """A file whose structure is valid."""

    def __init__(self, path: Path) -> None:
        self._path = path
        try:
            # A relative "-" would be standard input.
            self._document: Document = read_document(path.absolute())
            self.file = DeclarationFile.model_validate(self._document.plain)
        except ValidationError as error:
            raise DeclarationError(self.format_problems(_explain_errors(error))) from None
        except Unreadable as error:
            raise DeclarationError([f"{path}: {error}{_suggest_quotes(path, error)}"]) from None

    def check(self, tools: Iterable[mcp_types.Tool]) -> tuple[Declaration, list[Problem]]:
        file = self.file
        offered = {tool.name: tool for tool in tools}
        try:
            checkers = {name: RuleChecker(file, name, offered).check() for name in file.tools}
        except RecursionError:  # each read can wrap the value of the one before
            problem = "a value, or a schema of the server, is nested too deeply. Simplify the rules"
            raise DeclarationError([f"{self._path}: {problem}"]) from None
        values = {name: os.environ.get(item.env, item.default) for name, item in file.vars.items()}
        problems = [
            *(problem for checker in checkers.values() for problem in checker.problems),
            *_check_names(file),
            *(
                Problem(("vars", name), f"{file.vars[name].env} is not set. Set it, or add a default")
                for name, value in values.items()
                if value is None
            ),
        ]
        warnings = (
            Problem(("tools", name), text)
            for name, rule in file.tools.items()
            for text in (
                *_list_warnings(rule, checkers[name].unchecked, has_state=bool(file.get_state_reads(name))),
                *_warn_of_unread_arguments(rule, offered.get(name)),
            )
        )
        declaration = Declaration(
            warnings=self.format_problems(warnings),
            file=file,
            tools=offered,
            variables={name: value or "" for name, value in values.items()},
            unchecked={name: dict(checker.unchecked) for name, checker in checkers.items()},
        )
        return declaration, problems

    def format_problems(self, problems: Iterable[Problem]) -> list[str]:
        located = sorted(
            (self._find_line(problem), *problem[1:], _format_location(problem)) for problem in problems
        )
        return list(
            dict.fromkeys(f"{self._path}:{line}: {where}{message}" for line, message, where in located)
        )

    def _find_line(self, problem: Problem) -> int:
        """Return the line of the key, or of the nearest enclosing key if it is missing or comes from an alias."""
        places = self._document.places
        location = problem.location
        while location and location not in places.lines:
            location = location[:-1]
        return places.key_lines.get(location) or places.lines.get(location, 1)


def _suggest_quotes(path: Path, error: Unreadable) -> str:
    """Explain a syntax error by an expression that YAML splits, if the file has one."""
    if "invalid YAML" not in str(error):
        return ""
    with suppress(Unreadable):
        for number, line in enumerate(read_input_text(path.absolute()).splitlines(), 1):
            if (flow := _FLOW_COLLECTION.match(line)) and (match := _UNQUOTED_EXPRESSION.search(flow[1])):
                return f". Put quotes around the expression {match[1][:80]}... on line {number}"
    return ""


def _format_location(problem: Problem) -> str:
    path = "".join(f"[{part}]" if isinstance(part, int) else f".{part}" for part in problem.location)
    return f"{path.removeprefix('.')}: " if path else ""


def _explain_errors(error: ValidationError) -> Iterator[Problem]:
    for detail in error.errors():
        explanation = explain_validation_error(DeclarationFile, detail)
        yield Problem(detail["loc"], f"{explanation.wrong}. {explanation.remedy or 'Correct the value'}")


def _check_names(file: DeclarationFile) -> Iterator[Problem]:
    if file.name == "rescind":
        yield Problem(("name",), "this name is reserved. Name the system that the server changes")
    owners: dict[str, str] = {}
    for name, rule in file.tools.items():
        mapped = to_tool_name(file.name, rule.name or name)
        if owners.setdefault(mapped, name) != name:
            yield Problem(
                ("tools", name), f"{owners[mapped]} is also called {mapped}. Give one of them a `name`"
            )


def _warn_of_unread_arguments(rule: Rule, tool: mcp_types.Tool | None) -> Iterator[str]:
    """An optional argument, such as an expiry, tends to have an effect that the rule's author did not consider."""
    if not (rule.undo and tool):
        return
    read = set(_REQUEST_FIELD.findall(rule.model_dump_json(exclude_defaults=True)))
    covered = {*read, *tool.input_schema.get("required", ()), *rule.added_arguments}
    if unread := [name for name in tool.input_schema.get("properties", {}) if name not in covered]:
        yield f"the rule reads none of the optional arguments {', '.join(unread)}. Check that state shows their effect"


def _list_warnings(rule: Rule, unchecked: UncheckedFields, *, has_state: bool) -> Iterator[str]:
    if unchecked:
        paths = ", ".join(map(repr, unchecked))
        yield f"no schema of the server confirms {paths}, so a typo fails only when it runs. Test it with check_tool"
    if rule.undo and not has_state:
        lost = "" if rule.find else ", and a lost response leaves the call in doubt"
        yield f"without state the undo is not verified and cannot detect later changes{lost}. Add state"
    elif rule.undo and rule.find and not (rule.state or rule.exists):
        yield "without exists, an undo that is repeated after a crash can end as a conflict. Add exists"
    elif not (rule.reads or rule.state or rule.find):
        yield "without state or find, a lost response leaves the call in doubt. Add one if the server allows"
