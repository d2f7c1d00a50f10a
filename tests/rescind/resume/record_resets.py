"""A pytest plugin that records what `resume` first reads in some tests of `cli/test_resume.py`, and skips the others.

Record again if Rescind's activities have changed:

    .venv/bin/python -m pytest -p tests.rescind.resume.record_resets tests/rescind/cli/test_resume.py
"""

import gzip
import json
from pathlib import Path

import pytest
from pydantic_core import to_json

from rescind._core.resume._reset_point import plan_reset

RECORDINGS = Path(__file__).with_name("recorded_resets")

_NAMES = {
    "test_corrected_address_is_used_even_if_an_undo_followed_its_read": "rejected_address",
    "test_reset_repeats_a_repaired_call_that_an_unrelated_undo_followed": "undo_in_finally",
    "test_reset_repeats_no_earlier_work[remote call]": "remote_call",
    "test_reset_keeps_what_timers_and_signals_had_decided[pay_out_after_the_return_window-others0]": "return_window",
    "test_reset_that_is_not_safe_changes_nothing[notice]": "fallback_step",
    "test_preview_names_writes_outside_the_block_but_no_reads": "call_after_block",
    "test_reset_keeps_a_savepoint_s_rollback": "savepoint",
}
_MACHINE_FIELDS = {"identity", "stackTrace", "taskQueue", "workerVersion"}


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    by_name = {item.name: item for item in items}
    items[:] = [by_name[name] for name in _NAMES]


def _drop_machine_fields(fields: dict) -> dict:
    return {name: value for name, value in fields.items() if name not in _MACHINE_FIELDS}


@pytest.fixture(autouse=True)
def record_first_plan(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch):
    async def record(client, sagas, saga_id, owner, **options):
        history = await client.get_workflow_handle(owner.run.id, run_id=owner.run.run_id).fetch_history()
        events = json.loads(history.to_json(), object_hook=_drop_machine_fields)
        seen.append({"steps": await sagas.list_steps(saga_id), "history": events})
        return await plan_reset(client, sagas, saga_id, owner, **options)

    seen = []
    monkeypatch.setattr("rescind._core.resume._workflow.plan_reset", record)
    yield
    (RECORDINGS / f"{_NAMES[request.node.name]}.json.gz").write_bytes(
        gzip.compress(to_json(seen[0]), mtime=0)
    )
