"""docs/api.toml lists what users are shown, and what the last release showed them still exists."""

import inspect
import subprocess
import sys

import pytest
import typer.main

from docs._ext.api_list import NAMES_BY_MODULE
from rescind.cli._app import app
from tests.compat.discovery import ROOT
from tests.compat.documented.guides import list_bare_paths, list_imports, list_shown_paths, list_spelled_paths
from tests.compat.documented.python_api import list_methods, load_api, read_docstring
from tests.compat.documented.record import RECORD, list_existing_entries
from tests.compat.documented.signatures import list_types

OPAQUE_TYPES = {
    # A program only passes these on, from one call of Rescind to another.
    *("Mark", "EncryptionConfig", "DeclarationFile", "SourceMap"),
    # The markers within `Sensitive` and `ResponseOnly`.
    *("SensitiveMark", "ResponseOnlyMark"),
    # The parts of an `OperatorPolicy`, which users write as a TOML file.
    *("LoginSettings", "Operator", "Person", "Rule"),
    # Only the engine and the MCP proxy use the fields and parameters of these types.
    *("AttemptOutcome", "SagaContext", "UndoOrder", "UndoSpec", "EffectView", "ProxyHooks", "UndoPreview"),
    # What a `Migration` keeps for its undo.
    *("MigrationWrites", "SchemaChange", "Touched"),
}
"""The classes that a listed signature or field mentions, but that the reference leaves out."""


def test_every_listed_name_resolves_and_has_a_docstring() -> None:
    assert [path for path in load_api() if not read_docstring(path)] == []


def test_every_listed_name_is_exported_by_a_public_module() -> None:
    for path, names in NAMES_BY_MODULE.items():
        assert "._" not in path
        assert set(names) - set(getattr(load_api()[path], "__all__", names)) == set(), path


def test_every_name_that_the_guides_import_or_spell_out_is_listed() -> None:
    assert list_shown_paths() - load_api().keys() == set()


def test_every_name_that_the_guides_use_without_its_module_is_listed() -> None:
    """Several modules may export a name, and one entry is enough."""
    listed = {name for names in NAMES_BY_MODULE.values() for name in names}
    assert {path for path in list_bare_paths() if path.rpartition(".")[2] not in listed} == set()


def list_help_texts(command) -> list[str]:
    subcommands = getattr(command, "commands", {}).values()
    return [command.help or "", *(text for subcommand in subcommands for text in list_help_texts(subcommand))]


def test_every_name_that_the_reference_spells_out_is_listed() -> None:
    texts = [*map(read_docstring, load_api()), *list_help_texts(typer.main.get_command(app))]
    texts += [method.__doc__ or "" for path in load_api() for method in list_methods(path).values()]
    assert list_spelled_paths("\n".join(texts)) - load_api().keys() == set()


def test_every_type_in_a_listed_signature_is_listed_or_opaque() -> None:
    listed = set(filter(inspect.isclass, load_api().values()))
    assert {cls.__name__ for path in load_api() for cls in list_types(path) - listed} == OPAQUE_TYPES


def test_everything_that_the_last_release_showed_exists() -> None:
    """To withdraw an entry, give the step in the changelog, and delete the entry's line."""
    recorded = set(RECORD.read_text(encoding="utf-8").splitlines())
    assert recorded
    assert recorded - list_existing_entries() == set()


def test_importing_rescind_installs_no_import_hook() -> None:
    code = "import sys; before = list(sys.meta_path); import rescind; assert sys.meta_path == before"
    subprocess.run([sys.executable, "-c", code], cwd=ROOT, check=True)


@pytest.mark.parametrize(
    "statement",
    [
        "from rescind.cli import run",
        "from rescind.cli import (\n    run as main,  # a comment\n)",
        "import rescind.cli.run",
    ],
)
def test_each_form_of_an_import_is_found(statement: str) -> None:
    assert list_imports(f"def load():\n    {statement}\n    ...") == {"rescind.cli.run"}


def test_spelled_path_ends_at_its_modules_name() -> None:
    prose = (
        'See help("rescind.Saga.commit"), `rescind.recovery.undo_id` and the SQL function `rescind.begin`.'
    )
    assert list_spelled_paths(prose) == {"rescind.Saga", "rescind.recovery.undo_id", "rescind"}
