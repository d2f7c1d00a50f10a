"""A retry on a timer has a note in the memo for as long as it lasts."""

from rescind._core.saga import _system_workflows
from rescind._core.saga._retry_notes import RetryNote, noting_retries
from tests.rescind.approvals.workflow_run import open_saga, run

__all__ = ["run"]


def list_causes(run):
    return [note and note["cause"] for note in run.memo.values()]


async def test_concurrent_retries_keep_their_first_notes_and_reuse_free_keys(run):
    with noting_retries() as store_outer:
        assert run.memo == {}
        for cause in "ab":
            with noting_retries() as store_inner:
                store_outer(note := RetryNote(saga="w/r", cause=cause, advice="wait"))
                store_inner(note)
                assert list_causes(run) == ["a", cause]
    assert list_causes(run) == [None, None]


async def test_restart_of_an_undo_workflow_is_noted(run, monkeypatch):
    async def end_without_report(*_):
        return None

    monkeypatch.setattr(_system_workflows, "_run_undo_workflow", end_without_report)
    unwind = await run.start(_system_workflows.unwind_in_child_workflow(open_saga()[0], ValueError()))
    assert any(list_causes(run))
    await run.cancel(unwind)
    assert list_causes(run) == [None]
