"""Private temporalio API is used in one module, and a changed SDK is reported when a worker is created."""

import re
import subprocess
import sys

import pytest
from temporalio.client import Client
from temporalio.worker import Worker, _workflow_instance

from rescind import RescindPlugin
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
