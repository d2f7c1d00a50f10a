"""An error of SQLAlchemy or Django is classified as the driver's error inside it is."""

from collections.abc import Callable
from contextlib import closing
from typing import Any

import psycopg
import pytest
from psycopg.conninfo import conninfo_to_dict
from sqlalchemy import NullPool, create_engine
from temporalio import activity

from rescind import undoable
from rescind._core.adapters._step_kind import get_step_kind
from rescind.evidence import NOTHING, REFUSED, UNKNOWN, classify_error, postgres
from tests.rescind.adapters.steps.conftest import isolated_declarations  # noqa: F401  (an autouse fixture)

pytestmark = pytest.mark.ci

Fail = Callable[[str], Exception]


def execute_with_sqlalchemy(dsn: str, statement: str) -> None:
    engine = create_engine("postgresql+psycopg://", creator=lambda: psycopg.connect(dsn), poolclass=NullPool)
    with engine.begin() as db:
        db.exec_driver_sql(statement)


def execute_with_django(dsn: str, statement: str) -> None:
    settings = pytest.importorskip("django.conf").settings
    if not settings.configured:
        settings.configure(LOGGING_CONFIG=None)
        pytest.importorskip("django").setup()
    options = conninfo_to_dict(dsn)
    database = {"ENGINE": "django.db.backends.postgresql", "NAME": options.pop("dbname"), "OPTIONS": options}
    connections = pytest.importorskip("django.db.utils").ConnectionHandler({"default": database})
    with closing(connections["default"]) as db, db.cursor() as cursor:
        cursor.execute(statement)


@pytest.fixture(params=[execute_with_sqlalchemy, execute_with_django])
def fail(request: pytest.FixtureRequest, stack_environment: dict[str, str]) -> Fail:
    def run(condition: str) -> Exception:
        with pytest.raises(Exception, match="planted") as raised:
            request.param(
                stack_environment["RESCIND_LEDGER_DSN"],
                f"do $$ begin raise {condition} using message = 'planted'; end $$",
            )
        assert not isinstance(raised.value, psycopg.Error)
        return raised.value

    return run


@pytest.mark.parametrize(
    ("condition", "expected"),
    [("check_violation", REFUSED), ("deadlock_detected", NOTHING), ("statement_completion_unknown", None)],
)
def test_wrapped_error_is_classified_by_its_sqlstate(fail: Fail, condition: str, expected: Any) -> None:
    assert postgres.proves(fail(condition)) == expected


def test_applications_own_error_proves_nothing_about_its_cause(fail: Fail) -> None:
    error = RuntimeError("the second transaction failed")
    error.__cause__ = fail("check_violation")
    assert classify_error(error, postgres.proves) == UNKNOWN


def test_declared_types_and_classifier_see_the_drivers_error(fail: Fail) -> None:
    tool = undoable(
        activity.defn(name="debit")(lambda: None),
        undo=lambda: None,
        rejected=[psycopg.errors.CheckViolation],
        classify_error=lambda error: NOTHING if isinstance(error, psycopg.Error) else None,
        idempotent=True,
        undo_idempotent=True,
        creates=True,
    )
    assert get_step_kind(tool).is_rejection(fail("check_violation"))
    assert classify_error(fail("check_violation"), tool.proves) == REFUSED
    assert classify_error(fail("unique_violation"), tool.proves) == NOTHING
