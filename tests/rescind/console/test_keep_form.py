"""The saga page's form that stops a saga and keeps its effects."""

import pytest
from temporalio.client import WorkflowExecutionStatus

from tests.rescind.console.site import Site, log_in, open_client, read_notice, submit
from tests.rescind.toy_world import World

pytestmark = pytest.mark.release

ANNA = "anna@example.com"


async def test_keep_needs_a_note_and_a_login(site: Site, world: World) -> None:
    case = await site.start(world, "make_thing desk", "tell_world hello")
    await case.wait_for_approval()
    async with open_client(site.config.url) as web:
        page = await log_in(web, await web.get(case.url), ANNA)
        assert read_notice(await submit(web, page, form=1))[0] == "warn"
        page = await log_in(web, await submit(web, page, form=1, note="<b>ours</b>"), ANNA)
    assert read_notice(page)[0] == "good"
    assert "/decide" not in page.text
    assert "&lt;b&gt;ours" in page.text
    assert await case.list_decisions() == [("keep", ANNA, "login")]
    assert await site.sagas.status(case.handle) is WorkflowExecutionStatus.TERMINATED
    assert set(world.things) == {"desk"}
