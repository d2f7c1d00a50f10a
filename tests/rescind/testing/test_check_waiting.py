"""A test has no operator, so a saga with `ask_before_undo` rolls back at once."""

import uuid

import pytest

from docs.samples.pivot import provision
from rescind.testing import Fault, RunVerdict

pytestmark = pytest.mark.ci


async def test_fault_test_passes_without_waiting(check_rescind_saga, monkeypatch):
    monkeypatch.setattr(provision, "forbidden", set())
    report = await check_rescind_saga(
        provision.Provision,
        lambda: uuid.uuid4().hex,
        lambda tenant: {key: name for key, name in provision.resources.items() if name.startswith(tenant)},
        activities=[provision.create_resource, provision.delete_resource],
        faults=[Fault.FAILS],
    )
    assert [point.found for point in report.require().points if not point.after] == [RunVerdict.CLEAN] * 4
