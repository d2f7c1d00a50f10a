"""The operator commands work on a step that another service runs."""

from rescind.cli._app import app
from tests.rescind.adapters.remote.test_remote_steps import client, shop
from tests.support.commands import invoke_async, point_at

__all__ = ["client", "shop"]


async def test_remote_step_is_previewed_undone_and_retried(shop, stack_environment, ledger_dsn) -> None:
    async def run(*words: str) -> None:
        with point_at(stack_environment["TEMPORAL_ADDRESS"], shop.client.namespace, ledger_dsn):
            result = await invoke_async(app, *words)
        assert result.code == 0, result

    committed = await shop.order("nexus.pay_later", then="commit")
    await committed.result()
    await run("undo", committed.id, "--dry-run")
    assert (len(shop.payments), shop.count("find")) == (1, 1)
    await run("undo", committed.id, "--yes")
    assert (shop.payments, await shop.states(committed)) == ([], ["undone"])

    (shop.folder / "frozen").touch()
    stuck = await shop.order("python")
    assert (await shop.failure(stuck)).type == "UndoIncomplete"
    (shop.folder / "frozen").unlink()
    await run("retry", stuck.id, "pay#1")
    assert (shop.payments, await shop.states(stuck)) == ([], ["undone"])
