"""A reconciliation's alerts reach a webhook and a mail server through the example's channels."""

import pytest

from activities.operations import ALERTS
from tests.rescind.reconciliation.driver import B
from tests.rescind.sagas import until
from tests.rescind.toy_world import TOOLS
from tests.support.app import define_client
from tests.workflows.conftest import sandbox

__all__ = ["sandbox"]

pytestmark = pytest.mark.ci

client = define_client(TOOLS, own_namespace="channels", alerts=ALERTS)


async def test_alert_outlasts_outages_of_both_servers_and_all_clear_follows(desk, world, sandbox) -> None:
    for operation in ("chat.post", "mail.rcpt"):
        await sandbox.inject_fault(operation, "unavailable")
    handle = await desk.leave_unresolved(world, b=["conflict"])

    async def list_headlines() -> tuple[list[str], list[str]]:
        posts = [each["body"]["text"].splitlines()[0] for each in await sandbox.get("/messages")]
        mails = await sandbox.mails(sandbox.environment["RESCIND_OPERATIONS_ADDRESS"])
        return [post for post in posts if handle.id in post], [mail["subject"].strip() for mail in mails]

    async def has_reached_both() -> bool:
        return all(await list_headlines())

    await until(has_reached_both)
    await desk.send_action(handle, "waive", B, note="they keep it")
    await desk.wait_until_closed(handle)

    expected = [f"HIGH: {handle.id} needs an operator: 1 step unresolved", f"{handle.id}: all resolved"]
    assert await list_headlines() == ([f"{headline}." for headline in expected], expected)
