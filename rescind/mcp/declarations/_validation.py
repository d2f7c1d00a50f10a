"""Checks a declaration's rules against the schemas of the server's tools."""

import re
from collections import defaultdict
from collections.abc import Iterator, Mapping
from typing import Any, NamedTuple, TypeAlias

import mcp_types
from jsonschema.exceptions import SchemaError
from jsonschema.validators import validator_for
from pydantic import JsonValue

from rescind.mcp.declarations import _shapes
from rescind.mcp.declarations._commands import check_command
from rescind.mcp.declarations._expressions import (
    ExpressionTooLargeError,
    find_variables,
    is_expression,
    parse_expression,
)
from rescind.mcp.declarations._grammar import Action, DeclarationFile, Read, Rule
from rescind.mcp.declarations._local import LOCAL_OPERATIONS
from rescind.mcp.declarations._shapes import ANY, STRING, Shape, build_object_shape, convert_schema
from rescind.parsing._suggestions import nearest

Location: TypeAlias = tuple[str | int, ...]
Variables: TypeAlias = Mapping[str, Shape]

_BARE_PATH = re.compile(
    r"\s*(\{\{?\s*)?(request|result|before|after|state|value|item|vars)\.[\w.\[\]*]+[\s}]*"
)
_EMBEDDED_VARIABLE = re.compile(
    r"(?<!\$)\$\{?((request|result|before|after|state|value|item|vars)\.\w|(key|cwd|item)\b)"
)
_KEYS_OF_READ_ONLY_TOOLS = {"name", "reads", "timeout"}


class Problem(NamedTuple):
    """A mistake and its remedy, at a position in the declaration."""

    location: Location
    message: str


class RuleChecker:
    """Checks the rule for one tool.

    Attributes:
        problems: The mistakes that `check` found.
        unchecked: The field names in each expression that no schema confirms.
    """

    def __init__(self, file: DeclarationFile, name: str, tools: Mapping[str, mcp_types.Tool]) -> None:
        self._file = file
        self._name = name
        self._tools = tools
        self._rule = file.tools[name]
        self._at = ("tools", name)
        self._has_state = bool(file.get_state_reads(name))
        self.problems: list[Problem] = []
        self.unchecked: defaultdict[str, set[str]] = defaultdict(set)

    def check(self) -> RuleChecker:
        """Collect the problems."""
        if tool := self._find_tool(self._name, self._at):
            self.problems += (
                Problem((*self._at, key), text)
                for key, text in _check_keys(self._rule, has_state=self._has_state)
            )
            if not self._rule.reads:
                self._check_write(tool)
        self.problems = list(dict.fromkeys(self.problems))
        return self

    def _check_write(self, tool: mcp_types.Tool) -> None:
        rule = self._rule
        at = self._at
        request = convert_schema(tool.input_schema)
        values = build_object_shape(dict.fromkeys(self._file.vars, STRING))
        scope = {"request": request, "key": STRING, "vars": values, "cwd": STRING}
        once = self._check_reads("before", scope)
        state = self._check_reads("state", scope | {"before": build_object_shape(once)})
        scope["before"] = build_object_shape(once | state)
        for key in ("acts_on", "conflicts_on"):
            for index, resource in enumerate(getattr(rule, key)):
                is_mistaken = "{" in resource or resource in (request.fields or ())
                (self._check_condition if is_mistaken else self._check_template)(
                    resource, scope, (*at, key, index)
                )
        for index, requirement in enumerate(rule.require):
            self._check_condition(requirement.that, scope, (*at, "require", index, "that"))
        optional = Shape(request.types, request.fields)
        self._check_template(rule.added_arguments, scope, (*at, "with"), optional)
        results = [convert_schema(tool.output_schema)]
        if rule.find:
            results.append(self._check_read(rule.find, scope, (*at, "find")))
        if self._has_state:
            scope["after"] = build_object_shape(state or {"found": results[-1]})
        for key in ("applied", "partly_undone"):
            self._check_condition(getattr(rule, key), scope, (*at, key))
        can_lose_result = rule.applied and not rule.find
        for result in results:
            if rule.exists:
                self._check_read(rule.exists, scope | {"result": result}, (*at, "exists"))
            for index, action in enumerate(rule.undo):
                variables = scope if can_lose_result else scope | {"result": result}
                self._check_condition(action.when, variables, (*at, "undo", index, "when"))
                self._check_action(action, variables, (*at, "undo", index), reads=False)

    def _check_reads(self, section: str, scope: Variables) -> dict[str, Shape]:
        shapes: dict[str, Shape] = {}
        for name, read in getattr(self._rule, section).items():
            earlier = {section: build_object_shape(shapes)}
            shapes[name] = self._check_read(read, {**scope, **earlier}, (*self._at, section, name))
        return shapes

    def _check_read(self, read: Read, scope: Variables, at: Location) -> Shape:
        self._check_condition(read.when, scope, (*at, "when"))
        if read.each:
            items = self._check_condition(read.each, scope, (*at, "each"), _shapes.build_array_shape(ANY))
            scope = {**scope, "item": items.item or ANY}
        if not read.is_computed or "select" not in read.model_fields_set or read.arguments:
            scope = {**scope, "text": STRING, "value": self._check_action(read, scope, at, reads=True)}
        count = len(self.problems)
        shape = self._check_selection(read.select, scope, (*at, "select"))
        must_vary = at[2] == "state" and not (read.is_computed or read.absent) and len(self.problems) == count
        if must_vary and not find_variables(read.select) & {"value", "text", "@"}:
            self._report(
                (*at, "select"), "it ignores the response, so it would hide every change. Use $value"
            )
        if "" in read.absent:
            self._report(
                (*at, "absent"), "an empty prefix would match every error. Give the start of the message"
            )
        if read.each:
            return _shapes.build_array_shape(build_object_shape({"item": scope["item"], "value": shape}))
        return shape

    def _check_selection(self, select: JsonValue, scope: Variables, at: Location) -> Shape:
        """Reject text at any depth, because a constant would hide every change."""
        if isinstance(select, dict):
            return build_object_shape(
                {name: self._check_selection(member, scope, (*at, name)) for name, member in select.items()}
            )
        if isinstance(select, list):
            items = [self._check_selection(item, scope, (*at, index)) for index, item in enumerate(select)]
            return _shapes.build_array_shape(_shapes.merge_shapes(items))
        if isinstance(select, str):
            return self._check_condition(select, scope, at)
        return _shapes.infer_literal_shape(select)

    def _check_action(self, action: Action, scope: Variables, at: Location, *, reads: bool) -> Shape:
        if [action.tool, action.local, action.run].count(None) != 2:
            self._report(
                at, "an action needs exactly one of tool, local and run. Add one or remove the others"
            )
            return ANY
        if action.run:
            self._check_command(action, scope, at)
            return STRING
        schemas = self._find_schemas(action, at, reads=reads)
        self._check_template(action.arguments, scope, (*at, "arguments"), convert_schema(schemas[0]))
        return convert_schema(schemas[1])

    def _check_command(self, action: Action, scope: Variables, at: Location) -> None:
        if action.arguments:
            self._report(
                (*at, "arguments"), "run takes no arguments key. List the arguments after the program"
            )
        for index, message in check_command(action.run or ()):
            self._report((*at, "run", index), message)
        self._check_template(action.run, scope, (*at, "run"))
        self._check_template(self._file.server.cwd, scope, ("server", "cwd"), STRING)

    def _find_schemas(self, action: Action, at: Location, *, reads: bool) -> tuple[Any, Any]:
        name, key = (action.tool, "tool") if action.tool is not None else (str(action.local), "local")
        if key == "tool":
            tool = self._find_tool(name, (*at, key))
            rule = self._file.tools.get(name)
            writes = rule is not None and not rule.reads
            schemas = (tool.input_schema, tool.output_schema) if tool else (None, None)
        elif operation := LOCAL_OPERATIONS.get(name):
            writes = not operation.reads
            schemas = (operation.input_schema, operation.output_schema)
        else:
            self._report(
                (*at, key), f"unknown operation {name!r}.{nearest(name, LOCAL_OPERATIONS)} Correct the name"
            )
            return None, None
        if reads and writes:
            self._report(
                (*at, key), f"{name} writes, but is used as a read. Use another, or declare `reads: true`"
            )
        return schemas

    def _find_tool(self, name: str, at: Location) -> mcp_types.Tool | None:
        tool = self._tools.get(name)
        if tool is None:
            self._report(at, f"the server has no tool {name!r}.{nearest(name, self._tools)} Correct the name")
            return None
        try:
            for schema in (tool.input_schema, tool.output_schema or {}):
                validator_for(schema).check_schema(schema)
        except SchemaError as error:
            self._report(
                at, f"the server's schema for {name} is invalid: {error.message}. Leave the tool undeclared"
            )
            return None
        return tool

    def _check_condition(
        self, text: str | None, scope: Variables, at: Location, wanted: Shape = ANY
    ) -> Shape:
        """Check a value that makes no sense as a literal."""
        if text is None or is_expression(text):
            return self._check_template(text, scope, at, wanted)
        self._report(at, f"{text!r} is text, not an expression. Start it with one $")
        return ANY

    def _check_template(
        self, template: JsonValue, scope: Variables, at: Location, wanted: Shape = ANY
    ) -> Shape:
        if isinstance(template, dict) and wanted.can_be("object"):
            return self._check_object(template, scope, at, wanted)
        if isinstance(template, list) and wanted.can_be("array"):
            items = [
                self._check_template(item, scope, (*at, index), wanted.item or ANY)
                for index, item in enumerate(template)
            ]
            return _shapes.build_array_shape(_shapes.merge_shapes(items))
        if is_expression(template):
            shape = self._check_expression(template, scope, at)
        elif isinstance(template, str) and (remedy := _explain_mistaken_text(template, scope, at)):
            self._report(at, f"{template!r} would be sent as text. {remedy}, or $'TEXT' for text")
            shape = ANY
        else:
            shape = _shapes.infer_literal_shape(template)
        self.problems += (Problem(at, message) for message in _shapes.find_mismatches(shape, wanted))
        return shape

    def _check_object(
        self, template: dict[str, JsonValue], scope: Variables, at: Location, wanted: Shape
    ) -> Shape:
        known = wanted.fields
        fields = dict[str, Shape]()
        for name in sorted(wanted.required):
            if template.get(name) is None and (name not in template or (known or {}).get(name, ANY).types):
                self._report(at, f"the required argument {name!r} is not filled. Add it")
        for name, member in template.items():
            if known is not None and name not in known:
                self._report(
                    (*at, name), f"unknown argument {name!r}.{nearest(name, known)} Correct or remove it"
                )
            fields[name] = self._check_template(member, scope, (*at, name), (known or {}).get(name, ANY))
        return build_object_shape(fields)

    def _check_expression(self, text: str, scope: Variables, at: Location) -> Shape:
        try:
            tree = parse_expression(text)
        except ExpressionTooLargeError as error:
            self._report(at, f"{error}. Compute its parts in separate reads")
            return ANY
        except ValueError as error:
            reason = str(error).partition("\n")[0].removesuffix(", for expression:").rstrip(":.")
            remedy = "For a literal dollar sign, write $$"
            if _EMBEDDED_VARIABLE.search(text) or text.startswith("$."):
                remedy = "Write one $ at the start and none inside, as in $after.name == request.name"
            self._report(at, f"{text!r} is not JMESPath: {reason}. {remedy}")
            return ANY
        inference = _shapes.ShapeInference()
        shape = inference.infer(tree, build_object_shape(scope))
        for message in inference.problems:
            is_lost_result = message.startswith("'result' is") and "undo" in at[2:3]
            hint = (
                "; `applied` cannot recover a lost result, so use `after`, or add `find`"
                if is_lost_result
                else ""
            )
            self._report(at, f"in {text.strip()!r}: {message}{hint}")
        if inference.unchecked:
            self.unchecked[text] |= inference.unchecked
        return shape

    def _report(self, at: Location, message: str) -> None:
        self.problems.append(Problem(at, message))


def _explain_mistaken_text(text: str, scope: Variables, at: Location) -> str | None:
    """Return the remedy for a literal that looks like an attempt at an expression."""
    if _BARE_PATH.fullmatch(text):
        return "Write $PATH for a value"
    if text in ("key", "cwd", "item") and text in scope and "run" not in at[-2:]:
        return f"Write ${text} for the value"
    if text == at[-1] and text in (scope["request"].fields or ()):
        return f"Write $request.{text} for the value"
    if not text.startswith("$$") and _EMBEDDED_VARIABLE.search(text):
        return "Write $join('', ['TEXT', PATH]) to insert a value"
    return None


def _check_keys(rule: Rule, *, has_state: bool) -> Iterator[tuple[str, str]]:
    """Yield each key that contradicts another."""
    for name in sorted(rule.model_fields_set - _KEYS_OF_READ_ONLY_TOOLS if rule.reads else ()):
        key = Rule.model_fields[name].alias or name
        yield key, f"a tool with `reads: true` cannot have {key}. Remove one of them"
    if rule.reads:
        return
    if not rule.undo and rule.risk in ("low", "medium"):
        yield "risk", "a write without undo is irreversible. Add undo, or set the risk to high or critical"
    if not rule.undo and "undo" in rule.model_fields_set:
        yield "undo", "undo is empty. Add an action, or remove the key to declare the tool irreversible"
    for key in ("applied", "partly_undone"):
        if getattr(rule, key) and not has_state:
            yield key, f"{key} compares states. Add state, or remove {key}"
    if rule.exists and not rule.find:
        yield "exists", "exists confirms an empty result of find. Add find, or remove exists"
    if rule.state and all(read.is_computed for read in rule.state.values()):
        yield (
            "state",
            "state reads nothing, so every call would look like a no-op. Add a read with tool or run",
        )
    for name in sorted(rule.before.keys() & rule.state.keys()):
        yield "state", f"{name!r} is also a name in before. Rename one of them"
