"""A database step's kind keeps the rows right if the answer to its COMMIT is lost, and beside a second saga."""

import pytest

from rescind import Outcome
from tests.rescind.sql.conftest import Site
from tests.support.faults import Fault
from tests.support.faults.postgres import PostgresFaults


@pytest.mark.parametrize(
    ("step", "statement", "query", "kept"),
    [
        ("insert", "insert into tickets", "select id from tickets", [(2,)]),
        ("async", "update accounts", "select cents from accounts", [(70,)]),
    ],
    ids=["Create", "Increment"],
)
async def test_rollback_after_a_lost_commit_keeps_a_later_sagas_row(site: Site, step, statement, query, kept):
    async with PostgresFaults(site.admin, {"change": statement}) as faults:
        await site.use("async pool", faults.through(site.dsn))
        await faults.plan("change", [Fault.DROP_AFTER])
        first = await site.start_applied(step=step)
        await site.run(step=step, ending="commit")
        await first.signal("release")
        assert (await first.result()).report.outcome is Outcome.UNDONE
        assert faults.calls()[0].acted
    assert site.sql(query) == kept
