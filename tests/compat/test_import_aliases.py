"""Old import paths resolve lazily to the same objects as the new ones."""

import importlib
import pickle
import subprocess
import sys
from pathlib import Path

import pytest
from temporalio import workflow
from temporalio.worker.workflow_sandbox import SandboxedWorkflowRunner, SandboxRestrictions

import activities
from tests.compat.discovery import ROOT

pytestmark = pytest.mark.ci


def run_python(source: str) -> None:
    subprocess.run([sys.executable, "-W", "error", "-c", source], cwd=ROOT, check=True)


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
