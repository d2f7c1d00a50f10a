"""The current code reads the ledger that each release wrote. `test_pending_work.py` continues the same sagas."""

import psycopg
import pytest

from rescind.ledger import Ledger, install
from tests.compat.released.compare import FOLDER, find_breaks, list_releases, load_snapshot
from tests.compat.released.samples import add_roles, read_compressed
from tests.compat.released.workers import LEDGER_VERSIONS, create_environment, describe_ledger_commands
from tests.rescind.ledger.conftest import admin_dsn, server
from tests.rescind.ledger.postgres import Server

__all__ = ["admin_dsn", "server"]

pytestmark = pytest.mark.ci


@pytest.fixture(scope="module", params=list_releases("ledger.sql.gz"))
def release(request: pytest.FixtureRequest) -> str:
    return request.param


@pytest.fixture(scope="module")
def environment(
    server: Server, admin_dsn: str, release: str, stack_environment: dict[str, str]
) -> dict[str, str]:
    """Restore and upgrade the dump. `admin_dsn` creates the roles that it refers to."""
    environment = create_environment(server, f"dump_{release}", stack_environment["TEMPORAL_ADDRESS"])
    with psycopg.connect(environment["RESCIND_LEDGER_ADMIN_DSN"]) as connection:
        connection.execute(add_roles(read_compressed(FOLDER / release / "ledger.sql.gz")))
        version = connection.execute("select max(version) from rescind.installed").fetchone()
        assert version == (LEDGER_VERSIONS[release],)
    install(environment["RESCIND_LEDGER_ADMIN_DSN"])
    return environment


async def test_sagas_are_shown_and_verified(environment: dict[str, str]) -> None:
    async with Ledger(environment["RESCIND_LEDGER_DSN"], connections=1) as ledger:
        views = [await ledger.show(saga.id) for saga in await ledger.sagas("", 10)]
        verified = await ledger.verify()
    assert {
        view.id.split("/")[1]: (view.state, [effect.state for effect in view.effects]) for view in views
    } == {
        "committed": ("committed", ["applied"] * 3),
        "waiting": ("open", ["applied"]),
        "stuck": ("unwinding", ["stuck", "undone", "absent"]),
    }
    assert (verified.sagas, verified.differences) == (3, [])


def test_commands_print_the_same_json_fields(environment: dict[str, str], release: str) -> None:
    released = load_snapshot(f"{release}/ledger_commands.json")
    assert find_breaks(released, describe_ledger_commands(environment)) == []
