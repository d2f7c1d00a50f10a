"""Mistakes in a declaration are reported with their file, line and remedy."""

from contextlib import nullcontext
from pathlib import Path

import mcp_types
import pytest
from pydantic import ValidationError

from rescind import Catalogue
from rescind.mcp.declarations import DeclarationError, DeclaredTools, load_declaration, to_tool_name
from rescind.mcp.declarations._commands import build_command, check_command
from rescind.mcp.declarations._expressions import EvaluationError
from rescind.parsing._validate_input import validate_new_input
from rescind.plans import check
from tests.rescind.mcp.declarations.crm import Crm

CRM = Crm()
UNDO = "{tool: delete_contact, arguments: {id: $result.id}}"

MISTAKES = [  # the text, its replacement, and the expected line and remedy
    ("  rename:", "  renam:", 11, "Nearest: rename"),
    ("tool: get_contact", "tool: getContact", 15, "Nearest: get_contact"),
    ("    undo:\n      - tool", "    undu:\n      - tool", 20, "Nearest: undo"),
    ("select: $value.name", "selekt: $value.name", 18, "Nearest: select"),
    ("synchronous: true", "synchronous: yes", 4, "true or false"),
    ("name: crm", "name: My CRM", 1, "my_name"),
    ("name: crm", "name: rescind", 1, "reserved"),
    ("id: $request.id\n", "id: $request.idd\n", 17, "Nearest: id"),
    ("id: $request.id\n", "id: $reqest.id\n", 17, "Nearest: request"),
    ("id: $request.id\n", "id: $after.name\n", 17, "'after' is not available"),
    ("id: $request.id\n", "id: request.id\n", 17, "sent as text"),
    ("id: $request.id\n", "id: $request.name\n", 17, "expected number"),
    ("id: $request.id\n", "id: $request.id\n          ID: 1\n", 18, "Nearest: id"),
    ("$value.name", "$value.nmae", 18, "Nearest: name"),
    ("$value.name", "$value.name.first", 18, "has no field 'first'"),
    ("$value.name", "value.name", 18, "Start it with one $"),
    ("$value.name", "$lenght(value.name)", 18, "Nearest: length"),
    ("$value.name", "$join(value.name)", 18, "takes 2 arguments"),
    ("$value.result[0]", "$value.result[?nte == 'x'] | [0]", 8, "Nearest: note"),
    ("$value.result[0]", "$sort_by(value.result, &idd)[0]", 8, "Nearest: id"),
    ("$value.result[0]", "$matching(value.result, ['nte'], [key])[0]", 8, "Nearest: note"),
    ("$value.result[0]", "$value.result", 10, "[0].id"),
    ("$value.result[0]", "$value.result[0].{number: id}", 10, "Known: number"),
    ("$result.id", "$result.contact_id", 10, "'contact_id' is not available"),
    ("$before.name", "$before.nam", 22, "Nearest: name"),
    ("name: $before.name", "name: $vars.name", 22, "'name' is not available"),
    ("name: $before.name", "name: $result.result", 22, "cannot recover a lost result"),
    ("name: $before.name", "name: $5 off", 22, "write $$"),
    ("name: $before.name", "name: null", 22, "'name' is not filled"),
    (", name: $before.name", "", 22, "'name' is not filled"),
    ("$after.name == request.name", "$after.name != null", 19, "`null` in backticks"),
    ("$after.name == request.name", "$after.name == request.id", 19, "compares string with number"),
    ("$after.name == request.name", "after.name == request.name", 19, "Start it with one $"),
    ("{note: $key}\n", "{notes: $key}\n", 7, "Nearest: note"),
    ("tool: get_contact", "tool: delete_contact", 15, "used as a read"),
    ("{risk: high}", "{risk: low}", 23, "irreversible"),
    ("{risk: high}", "{name: rename}", 23, "also called crm.rename"),
    ("{risk: high}", "{applied: $key}", 23, "Add state"),
    ("{reads: true}", "{reads: true, risk: high}", 24, "cannot have risk"),
    ("version: 1", "vars: {team: {env: RESCIND_UNSET_TEAM}}", 2, "RESCIND_UNSET_TEAM is not set"),
    (UNDO, "{when: $key}", 10, "exactly one of"),
    (UNDO, "{local: delete, arguments: {}}", 10, "delete_file"),
    (UNDO, "{run: [$request.name]}", 10, "program cannot be an expression"),
    (UNDO, "{run: [./undo.sh]}", 10, "absolute path"),
    (UNDO, "{run: [/bin/sh, -c, $request.name]}", 10, "shell"),
    (UNDO, "{run: [env, $request.name]}", 10, "launcher"),
    (UNDO, "{run: [git, -c, $request.name, status]}", 10, "as code"),
    (UNDO, "{run: [python3, -Ic, $request.name]}", 10, "as code"),
    (UNDO, "{run: [python3, -W, ignore, $request.name]}", 10, "as code"),
    (UNDO, "{run: [node, -r, /setup.js, $request.name]}", 10, "as code"),
    (UNDO, "{run: [uv, run, --, $request.name]}", 10, "as code"),
    (UNDO, "{run: [uv, run, python, $request.name]}", 10, "as code"),
    (UNDO, "{run: [uv, run, env, $request.name]}", 10, "launcher"),
    (UNDO, '{run: [git, "--name=$request.name"]}', 10, "$join("),
    ("$value.name", "$request.name", 18, "ignores the response"),
    ("$value.name", "{name: name}", 18, "Start it with one $"),
    ("$value.name", "{a: [$value.id, note]}", 18, "Start it with one $"),
    ("{note: $key}\n", "{note: key}\n", 7, "Write $key"),
    ("name: $before.name", "name: name", 22, "Write $request.name"),
    ("name: $before.name", "name: was $before.name", 22, "$join("),
    ("== request.name", "== $request.name", 19, "none inside"),
    ("acts_on: $request.id", "acts_on: contact/{id}", 12, "Start it with one $"),
]


@pytest.mark.parametrize(("old", "new", "line", "remedy"), MISTAKES)
async def test_declaration_error_reports_file_line_and_remedy(
    old: str, new: str, line: int, remedy: str, tmp_path: Path
) -> None:
    with pytest.raises(DeclarationError) as failure:
        await CRM.load(tmp_path, (old, new))
    located = [
        text for text in failure.value.problems if text.startswith(f"{tmp_path / 'crm.yaml'}:{line}: ")
    ]
    assert any(remedy in text for text in located), failure.value


READ = "{tool: get_contact, arguments: {id: $request.id}, absent: not found}"
EXISTS = "exists: {tool: get_contact, arguments: {id: $result.id}, absent: not found}"
RESTORE = "undo: [{tool: rename, arguments: {id: $request.id, name: Bob}}]"


@pytest.mark.parametrize(
    ("old", "wrong", "advice", "advised"),
    [
        ("{risk: high}", "{risk: low}", "Add undo", f"{{risk: low, {RESTORE}}}"),
        ("{risk: high}", "{risk: medium}", "or critical", "{risk: critical}"),
        ("{risk: high}", "{undo: []}", "remove the key", "{}"),
        ("{risk: high}", "{name: rename}", "a `name`", "{name: erase}"),
        ("{risk: high}", "{applied: $key}", "Add state, or", f"{{applied: $key, state: {{row: {READ}}}}}"),
        ("{risk: high}", f"{{{RESTORE}}}", "in doubt. Add state", f"{{{RESTORE}, state: {{row: {READ}}}}}"),
        ("{risk: high}", "{risk: high}", "without state or find", f"{{state: {{row: {READ}}}}}"),
        ("{risk: high}", "{risk: high}", "without state or find", f"{{find: {READ}}}"),
        ("{risk: high}", f"{{exists: {READ}}}", "Add find", f"{{exists: {READ}, find: {READ}}}"),
        ("{reads: true}", "{risk: high}", "`reads: true`", "{reads: true}"),
        ("    find:", "    find:", "Add exists", f"    {EXISTS}\n    find:"),
        ("version: 1", "vars: {a: {env: UNSET_A}}", "add a default", "vars: {a: {env: UNSET_A, default: b}}"),
    ],
)
async def test_advised_key_ends_the_error_or_warning(old, wrong, advice, advised, tmp_path: Path) -> None:
    try:
        messages = (await CRM.load(tmp_path, (old, wrong))).warnings
    except DeclarationError as error:
        messages = error.problems
    assert advice in str(messages)
    assert advice not in str((await CRM.load(tmp_path, (old, advised))).warnings)


async def test_unquoted_expression_error_suggests_quotes(tmp_path: Path) -> None:
    with pytest.raises(DeclarationError, match=r"quotes around the expression \$value.result\[.* line 8"):
        await CRM.load(tmp_path, ('"$value.result[0]"', "$value.result[0]"))


@pytest.mark.parametrize(
    ("start", "takes_dashes"),
    [
        ("git add --", True),
        ("python3 -I /undo.py --", True),
        ("python3 -m undo", False),
        ("uv run -- git branch", False),
        ("npx -- crm rename", False),
        ("npm run undo --", False),
        ("runner -- git branch", False),
    ],
)
def test_data_never_becomes_an_option(start: str, takes_dashes: bool) -> None:
    command = [*start.split(), "$name"]
    assert not list(check_command(command))
    with nullcontext() if takes_dashes else pytest.raises(EvaluationError):
        build_command(command, lambda item: "--list" if item == "$name" else item)


@pytest.mark.parametrize(
    ("reference", "codes"),
    [
        ({"$ref": "a.value.id"}, []),
        ({"$ref": "a.value.idd", "otherwise": 1}, ["unknown_field"]),
        ({"$ref": "a.value.name"}, ["wrong_type"]),
        ({"$ref": "b.value.result.0.id", "otherwise": 1}, []),
        ({"$ref": "b.value.result.0.idd", "otherwise": 1}, ["unknown_field"]),
    ],
)
async def test_plans_use_the_output_schema(reference, codes, tmp_path: Path) -> None:
    steps = [
        {"id": "a", "tool": "crm.create_contact", "arguments": {"name": "Bob"}},
        {"id": "b", "tool": "crm.search_contacts", "arguments": {"note": ""}},
        {"id": "c", "tool": "crm.rename", "arguments": {"id": reference, "name": "Cy"}},
    ]
    tools = Catalogue(DeclaredTools(await CRM.load(tmp_path), None))
    assert [problem.fault for problem in check({"steps": steps}, tools).problems] == codes


async def test_all_mistakes_are_reported_in_order(tmp_path: Path) -> None:
    with pytest.raises(DeclarationError) as failure:
        await CRM.load(tmp_path, ("$before.name", "$before.x"), ("{note: $key}\n", "{note: $kee}\n"))
    assert [text.split(":")[1] for text in failure.value.problems] == ["7", "22"]


@pytest.mark.parametrize("text", [None, "", "[1]", "name: a\nname: b", "name: [", "name: a\ntools: {a: }"])
def test_unreadable_declaration_error_names_file(text: str | None, tmp_path: Path) -> None:
    if text is not None:
        (tmp_path / "a.yaml").write_text(text)
    with pytest.raises(DeclarationError, match=r"a\.yaml"):
        load_declaration(tmp_path / "a.yaml", [])


async def test_weak_rules_get_warnings(tmp_path: Path) -> None:
    declaration = await CRM.load(tmp_path, ("tool: get_contact", "tool: export_contact"))
    assert [warning.split(": ")[1] for warning in declaration.warnings] == [
        "tools.createContact",
        "tools.rename",
        "tools.delete_contact",
    ]


async def test_optional_argument_ignored_by_rule_causes_warning(tmp_path: Path) -> None:
    reading, ignoring = [
        set((await CRM.load(tmp_path, ("with: {note: $key}", line))).warnings)
        for line in ("acts_on: $request.note", "acts_on: $request.name")
    ]
    assert [("createContact" in text, "note" in text) for text in ignoring - reading] == [(True, True)]


async def test_names_and_resources_are_mapped(tmp_path: Path) -> None:
    tools = DeclaredTools(await CRM.load(tmp_path), None)
    assert {tool.name: (tool.read_only, tool.is_reversible, tool.acts_on) for tool in Catalogue(tools)} == {
        "crm.create_contact": (False, True, ()),
        "crm.rename": (False, True, ("crm/{id}",)),
        "crm.delete_contact": (False, False, ()),
        "crm.search_contacts": (True, False, ()),
    }
    assert to_tool_name("My CRM", "API-postPage.v2") == "my_crm.api_post_page_v2"
    assert to_tool_name("1", "getHTTPStatus") == "x1.get_http_status"


def test_requests_follow_the_json_schema(tmp_path: Path) -> None:
    """Any property name works, constraints are kept, and optional arguments that were not given are not sent."""
    names = ("from", "schema", "_id", "page-id", "model_dump", "unset")
    schema = {
        "type": "object",
        "$defs": {"count": {"type": "integer", "maximum": 3}},
        "properties": {name: {"$ref": "#/$defs/count"} for name in names},
        "required": ["from"],
    }
    (tmp_path / "a.yaml").write_text("name: a\ntools: {post: {acts_on: $request.schema}}")
    declaration = load_declaration(tmp_path / "a.yaml", [mcp_types.Tool(name="post", input_schema=schema)])
    model, arguments = DeclaredTools(declaration, None)["post"].request_type, dict.fromkeys(names[:-1], 1)
    assert validate_new_input(model, arguments).model_dump(mode="json") == arguments
    with pytest.raises(ValidationError) as failure:
        validate_new_input(model, {"_id": 4, "form": 1})
    assert {error["loc"]: error["type"] for error in failure.value.errors()} == {
        ("_id",): "value_error",
        ("from",): "missing",
        ("form",): "extra_forbidden",
    }
    assert model.model_validate_json('{"removed": 9}').model_dump() == {"removed": 9}  # a stored request
