"""Commands print no `Sensitive` value, although the application's report has it."""

from temporalio import activity

from rescind import Sensitive, get_saga_report, undoable
from rescind.cli._app import app as rescind
from tests.rescind.adapters.steps.app import App, call, get_outcome, in_saga
from tests.support.commands import invoke_async, point_at


async def test_commands_mask_only_sensitive_arguments_and_results(app: App) -> None:
    @activity.defn
    async def open_account(order: str, iban: Sensitive[str]) -> Sensitive[str]:
        return "HIDDEN-key"

    @activity.defn
    async def reserve(order: str) -> str:
        return "visible-seat"

    @activity.defn
    async def release(value: str) -> None:
        pass

    async def order() -> None:
        await call(open_account, "17", "HIDDEN-iban")
        await call(reserve, "17")

    undoable(open_account, undo=release, creates=True, idempotent=False, undo_idempotent=False)
    undoable(reserve, undo=release, creates=True, idempotent=False, undo_idempotent=False)
    commands = ("show --json", "watch --json", "events", "events --json", "undo --yes --json")
    async with app.serve(open_account, reserve, release, operations=True):
        handle = await app.start(in_saga(order))
        await get_outcome(handle)
        assert "HIDDEN-key" in str((await get_saga_report(handle)).steps[0].result)
        with point_at(app.address, app.namespace, app.dsn):
            for command in commands:
                printed = (await invoke_async(rescind, *command.split(), handle.id)).out
                assert "visible-seat" in printed, command
                assert "HIDDEN" not in printed, command
