"""Private temporalio API is used in one module, and a changed SDK is reported when a worker is created."""

import ast
import asyncio
import dataclasses
import inspect
import re
import subprocess
import sys

import pytest
from temporalio import activity
from temporalio.client import Client
from temporalio.worker import Worker, _workflow_instance

from rescind import RescindPlugin
from rescind import _temporal_compat as compat
from rescind._temporal_compat import UnsupportedSdkError
from tests.rescind.test_imports import sources
from tests.rescind.toy_workflows import MakeThings, Plan

pytestmark = pytest.mark.ci

INSTANCE = "temporalio.worker._workflow_instance._WorkflowInstanceImpl"
PRIVATE_API = re.compile(r"__temporal_|temporalio[\w.]*\._[a-zA-Z]|from temporalio\S* import .*\b_[a-zA-Z]")


def test_private_api_is_in_one_module():
    """No other source file names a private module or attribute of the SDK."""
    users = [path for path, source in sources().items() if PRIVATE_API.search(source)]
    assert users == ["rescind/_temporal_compat.py"]


def test_import_without_the_hooks():
    """Clients and the CLI do not need the hooks, so importing succeeds."""
    code = (
        f"import temporalio.worker; del temporalio.workflow._Runtime, {INSTANCE}; "
        "import rescind, rescind.cli; rescind.RescindPlugin()"
    )
    subprocess.run([sys.executable, "-c", code], check=True)


@pytest.mark.parametrize(
    ("target", "replacement", "reported"),
    [
        ("temporalio.workflow._Runtime", None, "_Runtime"),
        (f"{INSTANCE}._check_condition", None, "_check_condition"),
        (f"{INSTANCE}._apply_resolve_activity", lambda self, job, extra: None, "_apply_resolve_activity"),
        (f"{_workflow_instance.__name__}._ActivityHandle._resolve_failure", None, "_resolve_failure"),
        (INSTANCE, type("Rewritten", (), {}), "_pending_activities"),
        ("temporalio.bridge.proto.workflow_activation.QueryWorkflow", None, "query_id"),
    ],
)
async def test_changed_sdk_hook_fails_worker_creation_and_is_named(
    stack_environment, monkeypatch, target, replacement, reported
):
    """Creating a worker fails with an error that names the hook."""
    client = await Client.connect(stack_environment["TEMPORAL_ADDRESS"], plugins=[RescindPlugin()])
    if replacement is None:
        monkeypatch.delattr(target)
    else:
        monkeypatch.setattr(target, replacement)
    with pytest.raises(UnsupportedSdkError, match=reported):
        Worker(client, task_queue="unused")


@pytest.mark.parametrize(
    "field", ["cancelled_event", "cancellation_details", "details", "shield_thread_cancel_exception"]
)
def test_activity_field_that_the_sdk_names_differently_is_reported(field):
    """The field is renamed in a copy of Rescind's module, which is cheaper than a copy of the SDK."""
    source, copy = inspect.getsource(compat), {"__name__": compat.__name__}
    exec(re.sub(rf"(?<!activity)\.{field}\b", ".renamed", source), copy)  # the project's own source
    with pytest.raises(copy["UnsupportedSdkError"], match="renamed"):
        copy["require_sdk_hooks"]()


def test_field_that_a_later_sdk_adds_is_accepted(monkeypatch):
    later = dataclasses.make_dataclass("Context", [("added", int, 0)], bases=(activity._Context,))
    monkeypatch.setattr(activity, "_Context", later)
    assert list(compat._find_missing_hooks()) == []


OPTIONAL_HOOKS = {
    "require_activation_hooks",
    "InlinePayloadDataConverter",
    "patch_openai_model_input",
    "hook_openai_runs",
    "hook_openai_tools",
    "hook_langgraph_tools",
    "hook_pydantic_ai_validation",
    "get_openai_tool_call",
    "_wrap_method",
}
"""These have checks of their own, or do nothing on an SDK that has changed."""
PUBLIC_NAMES = (
    "activity ret_type data metadata headers namespace data_converter is_running HasField model_fields"
)


def list_names(node: ast.AST) -> set[str]:
    """Return the attributes that code uses, also by a string."""
    match node:
        case ast.Attribute(
            value=ast.Name(
                id="asyncio"
                | "functools"
                | "pkgutil"
                | "workflow"
                | "activity"
                | "logging"
                | "threading"
                | "_LOG"
            )
        ):
            own = {node.attr} if node.attr.startswith("_") else set()
        case ast.Attribute(attr=name) | ast.Call(
            ast.Name("getattr" | "setattr"), [_, ast.Constant(name), *_]
        ):
            own = {name}
        case ast.Constant(value=str(text)) if re.fullmatch(r"_\w+|[\w.]*[:.][\w.]*\w", text):
            own = {re.split("[:.]", text)[-1]}
        case _:
            own = set()
    return own.union(*map(list_names, ast.iter_child_nodes(node)))


def find_unchecked_names(source: str) -> set[str]:
    """Return the names that are not public, in the check's tables, or in a function that the check runs."""
    called, profile = set(), sys.getprofile()
    sys.setprofile(lambda frame, *_: frame.f_globals is vars(compat) and called.add(frame.f_code.co_name))
    try:
        compat.require_sdk_hooks()
    finally:
        sys.setprofile(profile)
    tables = (compat._ARGUMENT_COUNTS, compat._INSTANCE_ATTRIBUTES, compat._WORKER_FIELDS)
    known = {*re.findall(r"\w+", f"{tables} {PUBLIC_NAMES}"), *dir(dict), *dir(str), *dir(asyncio.Task)}
    known |= {*dir(asyncio.Event), "run_fn", "name", compat._ACTIVITY_DEFINITION, compat._WORKFLOW_DEFINITION}
    exempt = {
        *called,
        *OPTIONAL_HOOKS,
        "TESTED_VERSIONS",
        "METADATA_QUERY",
        "_COMMANDS",
        "_ACTIVATION_FIELDS",
    }
    return {
        name
        for node in ast.parse(source).body
        if (node.targets[0].id if isinstance(node, ast.Assign) else getattr(node, "name", "")) not in exempt
        for name in list_names(node) - known - {"__version__"}
    }


def test_startup_check_covers_every_hook():
    source = inspect.getsource(compat)
    assert find_unchecked_names(source) == set()
    added = "def hook(context): return context.heartbeat, vars(context)['_meter'], _resolve('temporalio:A.b')"
    assert find_unchecked_names(source + added) == {"heartbeat", "_meter", "b"}


async def test_later_sdk_gets_its_added_arguments_and_one_warning(
    new_worker, sagas, world, monkeypatch, caplog
):
    instance, received = _workflow_instance._WorkflowInstanceImpl, set()
    apply, resolve = instance._apply, instance._apply_resolve_activity

    def later_resolve(self, job, added=None, *, keyword=None):
        received.add((added, keyword))
        resolve(self, job)

    def later_apply(self, job):
        if job.HasField("resolve_activity"):
            return self._apply_resolve_activity(job.resolve_activity, 1, keyword=2)
        return apply(self, job)

    monkeypatch.setattr(instance, "_apply_resolve_activity", later_resolve)
    monkeypatch.setattr(instance, "_apply", later_apply)
    monkeypatch.setattr("temporalio.__version__", "1.99.0")
    for _ in range(2):
        async with new_worker():
            handle = await sagas.start(MakeThings.run, Plan(world=world.name, things=["a"], fail=True))
            assert (await sagas.failure(handle)).type == "SagaUndone"
    assert (world.things, received) == ({}, {(1, 2)})
    assert [record.levelname for record in caplog.records if "1.99.0" in record.getMessage()] == ["WARNING"]
