"""Old import paths resolve lazily to the same objects as the new ones, unless a real file has their name."""

import importlib
import json
import pickle
import shutil
import subprocess
import sys
import uuid
from pathlib import Path

import pytest
from temporalio import workflow
from temporalio.worker.workflow_sandbox import SandboxedWorkflowRunner, SandboxRestrictions

import activities
from rescind_dev._import_aliases import _TARGETS
from tests.compat.discovery import ROOT


def run_python(source: str, folder: Path = ROOT) -> None:
    subprocess.run([sys.executable, "-W", "error", "-c", source], cwd=folder, check=True)


@pytest.mark.parametrize(
    ("old", "new"),
    [
        ("rescind.reading", "rescind.parsing"),
        ("rescind.cli._connection", "rescind._operator._connection"),
        ("rescind.cli._rescind", "rescind.cli._main"),
        ("activities.crm_find", "activities.crm.find"),
        ("embedded.ports", "rescind_dev.ports"),
    ],
)
def test_alias_is_the_same_module(old: str, new: str) -> None:
    module = importlib.import_module(old)
    assert module is importlib.import_module(new)
    assert (module.__name__, module.__spec__.name) == (new, new)


@pytest.mark.ci
def test_each_import_form_works_on_first_use() -> None:
    run_python("""
import sys, activities
assert [name for name in sys.modules if name.startswith("activities.")] == ["activities._compat"]
assert activities.git_find is sys.modules["rescind.tools.git.find"]
from activities import crm_find
assert crm_find is sys.modules["activities.crm.find"]
from activities.postgres_migration import MIGRATE
assert MIGRATE is sys.modules["rescind.tools.postgres.migration"].MIGRATE
import rescind.reading
assert rescind.reading is sys.modules["rescind.parsing"]
""")


@pytest.mark.ci
def test_embedded_aliases_do_not_import_the_sdk() -> None:
    run_python("""
import sys, embedded.temporal
from embedded.errors import AlreadyRunningError
assert AlreadyRunningError is embedded.AlreadyRunningError
assert "rescind" not in sys.modules
""")


def test_unknown_names_still_fail() -> None:
    assert not hasattr(activities, "missing")
    with pytest.raises(ModuleNotFoundError):
        importlib.import_module("activities.missing")


def test_pickle_with_an_old_path_loads() -> None:
    request = importlib.import_module("activities.crm.find").FindOrder(order="order-1")
    data = pickle.dumps(request, protocol=0).replace(b"activities.crm.find", b"activities.crm_find")
    assert b"activities.crm_find" in data
    assert pickle.loads(data) == request


SANDBOXED_WORKFLOW = """
from temporalio import workflow
import rescind.reading
from activities import git_find
from activities.crm_find import FindOrder

rescind.imports_seen[workflow.unsafe.in_sandbox()] = (rescind.reading, git_find, FindOrder)

@workflow.defn
class UseOldPaths:
    @workflow.run
    async def run(self) -> None: ...
"""


@pytest.mark.ci
@pytest.mark.parametrize("passthrough", [["activities"], ["activities.crm"]])
async def test_aliases_in_the_workflow_sandbox(
    passthrough: list[str], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The sandbox gets the host's objects, even if only the new paths are passed through."""
    seen: dict[bool, object] = {}
    monkeypatch.setattr("rescind.imports_seen", seen, raising=False)
    (tmp_path / f"{tmp_path.name}.py").write_text(SANDBOXED_WORKFLOW)
    monkeypatch.syspath_prepend(tmp_path)
    definition = workflow._Definition.must_from_class(importlib.import_module(tmp_path.name).UseOldPaths)
    finders = list(sys.meta_path)
    restrictions = SandboxRestrictions.default.with_passthrough_modules("rescind", *passthrough)
    SandboxedWorkflowRunner(restrictions=restrictions).prepare_workflow(definition)
    assert seen[True] == seen[False]
    assert sys.meta_path == finders


PACKAGE = """
from rescind._old_import_paths import install_aliases
install_aliases({f"{__name__}.old": "json", f"{__name__}.old.part": "json.decoder"})
"""


@pytest.fixture
def package(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """An importable package whose `old` is an alias of `json`, and `old.part` one of `json.decoder`."""
    folder = tmp_path / f"package_{uuid.uuid4().hex}"
    folder.mkdir()
    (folder / "__init__.py").write_text(PACKAGE)
    monkeypatch.syspath_prepend(tmp_path)
    return folder


def create_files(package: Path, *files: str) -> None:
    """Create modules that know their own path."""
    for file in files:
        (package / file).parent.mkdir(parents=True, exist_ok=True)
        (package / file).write_text(f"FILE = {file!r}")


@pytest.mark.parametrize(
    ("files", "statement"),
    [
        (["old.py"], "from PACKAGE.old import FILE"),
        (["old.py"], "from PACKAGE import old; FILE = old.FILE"),
        (["old.py"], "import PACKAGE; FILE = PACKAGE.old.FILE"),
        (["old.py", "old/__pycache__/part.pyc"], "from PACKAGE.old import FILE"),
        (["old/__init__.py"], "from PACKAGE import old; FILE = old.FILE"),
        (["old/part.py", "old/__init__.py"], "from PACKAGE.old import part; FILE = part.FILE"),
        (["old/part.py"], "from PACKAGE.old.part import FILE"),
        (["old/inner/own.py"], "from PACKAGE.old.inner.own import FILE"),
    ],
)
def test_real_file_wins_over_an_alias(package: Path, files: list[str], statement: str) -> None:
    create_files(package, *files)
    names: dict[str, object] = {}
    exec(statement.replace("PACKAGE", package.name), names)
    assert names["FILE"] == files[0]


@pytest.mark.parametrize("file", ["old/__pycache__/part.pyc", "__pycache__/old.pyc", "old/letter.html"])
def test_alias_wins_over_a_folder_without_python_files(package: Path, file: str) -> None:
    create_files(package, file)
    assert importlib.import_module(package.name).old is json
    assert importlib.import_module(f"{package.name}.old") is json
    assert importlib.import_module(f"{package.name}.old.part") is json.decoder


def test_alias_inside_a_real_package_works_if_that_lacks_the_file(package: Path) -> None:
    create_files(package, "old/__init__.py")
    assert importlib.import_module(f"{package.name}.old.part") is json.decoder


def test_file_of_an_aliased_package_is_not_imported_twice() -> None:
    old = importlib.import_module("activities.git.find")
    assert old is importlib.import_module("rescind.tools.git.find")


WORKFLOW_WITH_OWN_FILE = """
from temporalio import workflow

if workflow.unsafe.in_sandbox():
    from {package} import old
    assert old.FILE == "old.py"

@workflow.defn
class UseOwnFile:
    @workflow.run
    async def run(self) -> None: ...
"""


@pytest.mark.parametrize("is_passed_through", [True, False])
async def test_real_file_wins_in_the_workflow_sandbox(package: Path, *, is_passed_through: bool) -> None:
    create_files(package, "old.py")
    module = f"uses_{package.name}"
    package.with_name(f"{module}.py").write_text(WORKFLOW_WITH_OWN_FILE.format(package=package.name))
    definition = workflow._Definition.must_from_class(importlib.import_module(module).UseOwnFile)
    passthrough = ["rescind", package.name] if is_passed_through else ["rescind"]
    restrictions = SandboxRestrictions.default.with_passthrough_modules(*passthrough)
    SandboxedWorkflowRunner(restrictions=restrictions).prepare_workflow(definition)


@pytest.mark.ci
def test_example_uses_no_name_that_an_own_file_may_take(tmp_path: Path) -> None:
    for folder in ("activities", "embedded"):
        shutil.copytree(ROOT / folder, tmp_path / folder)
        for old_path in _TARGETS:
            parent, _, name = old_path.rpartition(".")
            if parent == folder and name.isidentifier():
                (tmp_path / folder / f"{name}.py").write_text("raise SystemExit(__name__)")
    source = f"""
import pathlib, sys
sys.path.append({str(ROOT)!r})
import demo.commands, starter, worker
for file in pathlib.Path({str(ROOT)!r}).glob("activities/[a-z]*.py"):
    __import__(f"activities.{{file.stem}}")
assert sys.modules["activities"].__file__.startswith({str(tmp_path.resolve())!r})
"""
    run_python(source, tmp_path)
