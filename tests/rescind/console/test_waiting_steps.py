"""Three sagas wait during an outage, and outlive their worker. An operator decides about two of them in Chromium."""

import subprocess
import sys
from contextlib import contextmanager

import pytest
from playwright.async_api import expect
from temporalio.client import Client

from rescind._core.alerts._models import format_saga_path
from rescind.console._backend import Backend
from rescind.ledger import Ledger
from tests.rescind.adapters.steps.app import get_outcome
from tests.rescind.console import provisioning
from tests.rescind.console.site import connect_to, run_console
from tests.rescind.console.test_browser import CHROMIUM, browser
from tests.rescind.namespaces import new_namespace
from tests.rescind.sagas import until

__all__ = ["browser"]

pytestmark = [
    pytest.mark.release,
    pytest.mark.skipif(CHROMIUM is None, reason="no chromium program on the PATH"),
]

APPLIED = ["+network", "+database", "+server"]
UNDONE = [*APPLIED, "-server", "-database", "-network"]


@contextmanager
def run_worker(*arguments):
    with subprocess.Popen([sys.executable, "-m", provisioning.__name__, *map(str, arguments)]) as worker:
        try:
            yield
        finally:
            worker.kill()


async def test_one_saga_is_resumed_one_rejected_and_one_expires(
    browser, stack_environment, ledger_dsn, tmp_path
):
    address = stack_environment["TEMPORAL_ADDRESS"]
    client = await Client.connect(address, namespace=await new_namespace(address, "waiting"))
    settings = (address, client.namespace, ledger_dsn, tmp_path)
    (tmp_path / "outage").touch()
    handles = {
        tenant: await client.start_workflow(
            "ProvisionTenant", args=[tenant, seconds], id=tenant, task_queue=provisioning.QUEUE
        )
        for tenant, seconds in {"resumed": 3600, "rejected": 3600, "expired": 5}.items()
    }
    sagas = {}
    async with (
        Ledger(ledger_dsn) as ledger,
        run_console(Backend(connect_to(client), ledger_dsn, client.namespace)) as console,
    ):

        async def have_all_asked():
            for request in await ledger.gates():
                sagas.update(
                    {
                        name: request.saga
                        for name, each in handles.items()
                        if each.result_run_id in request.saga
                    }
                )
            return len(sagas) == len(handles)

        with run_worker(*settings):
            await until(have_all_asked)
        (tmp_path / "outage").unlink()
        page = await browser.new_page()
        with run_worker(*settings):
            assert await get_outcome(handles["expired"]) == "ActivityError"

            await page.goto(console.url + format_saga_path(sagas["resumed"]))
            card = page.get_by_label("Decision on create_part#4")
            await expect(card).to_contain_text("the DNS service is down")
            await expect(card.locator("time")).to_have_count(1)  # when the wait expires
            assert await card.get_by_role("radio").evaluate_all("all => all.map(each => each.value)") == [
                "reject"
            ]
            await page.get_by_role("link", name="Preview resume").click()
            await page.get_by_label("Your name").fill("anna")
            await page.get_by_role("button", name="Resume").click()
            assert await get_outcome(handles["resumed"]) is None

            await page.goto(console.url + format_saga_path(sagas["rejected"]))
            await page.get_by_role("radio").check()
            await page.get_by_label("Note").first.fill("the tenant has cancelled")
            await page.get_by_label("Your name").first.fill("anna")
            await page.get_by_role("button", name="Submit decision").click()
            assert await get_outcome(handles["rejected"]) == "ActivityError"
    books = {tenant: (tmp_path / tenant).read_text().split() for tenant in handles}
    assert books == {"resumed": [*APPLIED, "+dns"], "rejected": UNDONE, "expired": UNDONE}
