"""An environment in five real systems: all of it, or the world exactly as it was."""

import pytest

from embedded.world import difference
from embedded.world._aws import s3_client
from rescind import Outcome
from tests.rescind.tools.fake_providers import FakeProviders
from tests.workflows.business import Business, new_environment, report_of
from workflows.provision_environment import ProvisionEnvironment

pytestmark = pytest.mark.release


OTHERS = "somebody-elses"
FAILURES = {
    "create_branch#1": {"branch": {"remote": "app", "branch": "env/x", "from_ref": "no-such-ref"}},
    "create_bucket#1": {"bucket": {"bucket": OTHERS}},
    "migrate#1": {
        "migrate": {"database": "app", "name": "x", "up": "DROP TABLE nowhere", "down": "SELECT 1"}
    },
    "deploy#1": {"service": {"cluster": "nowhere", "service": "web", "image": "web:1"}},
}
LAST_STEP_FAILS = {"notification": {"webhook": "unknown", "text": "there"}}


@pytest.fixture
def taken(sandbox: FakeProviders) -> None:
    """A bucket that was there before."""
    s3_client(sandbox.environment["RESCIND_S3_ENDPOINT"]).create_bucket(Bucket=OTHERS)


@pytest.mark.usefixtures("taken")
@pytest.mark.parametrize("step", FAILURES)
async def test_failure_at_any_step_restores_state_and_names_step(step: str, business: Business) -> None:
    """A refusal at any step leaves the world, value by value, as it was, and the report names that step."""
    before = business.world()
    cause = await business.failure(ProvisionEnvironment.run, new_environment(**FAILURES[step]))
    report = report_of(cause)
    assert (cause.type, report.failed_at, report.outcome) == ("SagaUndone", step, Outcome.UNDONE)
    assert difference(before, business.world()) == []


async def test_rejected_approval_undoes_earlier_steps(business: Business) -> None:
    """The point of no return waits for a person; rejected, the four steps before it are undone."""
    before = business.world()
    running = await business.start(ProvisionEnvironment.run, new_environment(pre_approved=[]))
    await business.decide(running, "reject", "--note", "not today")
    cause = await business.failed(running)
    assert cause.type == "SagaUndone"
    assert "not today" in cause.message
    assert difference(before, business.world()) == []


async def test_lossy_migration_needs_approval_and_reports_lost_data(business: Business) -> None:
    """It waits for a person; when a later step fails, the report names what is lost for good."""
    rows = "CREATE TABLE logbook AS SELECT 1 AS day"
    made = {"database": "app", "name": "logbook", "up": rows, "down": "DROP TABLE logbook"}
    await business.run(ProvisionEnvironment.run, new_environment(migrate=made))
    lossy = made | {"up": made["down"], "down": "CREATE TABLE logbook (day int)", "restores": "residue"}
    running = await business.start(
        ProvisionEnvironment.run, new_environment(migrate=lossy, **LAST_STEP_FAILS)
    )
    await business.decide(running, "approve", "--step", "migrate#1")
    report = report_of(await business.failed(running))
    assert report.failed_at == "notify#1"
    (restoration,) = (step.restoration for step in report.steps if step.step == "migrate#1")
    assert restoration.grade == "residue"
    assert "public.logbook" in restoration.detail


async def test_column_instead_of_migration(business: Business) -> None:
    """The schema change may be a column; a failure after it drops the column again."""
    await business.run(ProvisionEnvironment.run, new_environment(migrate=table("customers")))
    before = business.world()
    column = {"database": "app", "table": "customers", "column": "plan", "type": "text"}
    order = new_environment(migrate=None, add_column=column, **LAST_STEP_FAILS)
    cause = await business.failure(ProvisionEnvironment.run, order)
    assert report_of(cause).steps[2].tool == "postgres.add_column"
    assert difference(before, business.world()) == []


def table(name: str) -> dict[str, str]:
    return {
        "database": "app",
        "name": name,
        "up": f"CREATE TABLE {name} (id int)",
        "down": f"DROP TABLE {name}",
    }
