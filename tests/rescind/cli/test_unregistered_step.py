"""A step that its worker lacks is explained by `show` and `watch`, counts as a stall, and continues after the fix."""

import pytest

from rescind.cli import Server
from rescind.cli._watch import poll_progress
from tests.compat.patches.scenario_retry_notes import rent_locker, return_locker
from tests.rescind.adapters.steps.app import SECOND, App, RunBody, call, pause
from tests.rescind.cli.views import IBAN, Case, case, hold_seat, poll_provider, views
from tests.rescind.sagas import until

__all__ = ["case", "views"]

pytestmark = pytest.mark.ci

ADVICE = "rent_locker and its compensation"


@pytest.fixture(scope="module")
def quick_steps() -> bool:
    return False


@pytest.mark.parametrize("is_first", [True, False])
async def test_unregistered_step_is_explained_until_a_worker_has_it(case: Case, is_first: bool) -> None:
    app = case.views.app
    other = App(app.address, app.namespace, app.dsn)

    async def is_explained() -> bool:
        shown = await case.views.run("show", case.handle.id)
        return ADVICE in shown.out + shown.err and shown.code == (2 if is_first else 0)

    async def list_stall_actions() -> list[str]:
        await case.views.sweep(no_progress_after=SECOND / 1000)
        return [each.action for each in await case.views.ledger.list_stalls() if case.handle.id in each.saga]

    async def is_reported() -> bool:  # with this limit, a retry that has only just become due is a stall too
        return is_first or ADVICE in str(await list_stall_actions())

    async with other.serve(poll_provider):
        earlier = [] if is_first else [lambda: call(hold_seat, IBAN)]
        await case.start(*earlier, lambda: call(rent_locker, task_queue=other.queue), pause)
        await until(is_explained)
        server = Server(app.client, "the test server", ledger=app.dsn)
        progress = await poll_progress(server, case.handle, await case.handle.describe())
        assert any(ADVICE in wait.advice for wait in progress.waits)
        await until(is_reported)
    async with other.serve(rent_locker, return_locker):
        await case.handle.execute_update(RunBody.wait_until_paused)
        assert await (await case.handle.describe()).memo() == {}
        assert await list_stall_actions() == []
