"""What a step's functions may do in their transaction, and what happens if they do something else."""

import dataclasses
import functools
from contextlib import suppress

import psycopg
import pytest
from psycopg.rows import dict_row
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column, scoped_session, sessionmaker
from temporalio.exceptions import ApplicationError
from temporalio.testing import ActivityEnvironment

from rescind import Grade, Outcome, Restoration, ToolRefused
from rescind.evidence import Conflict, Refused
from rescind.sql import marker_table_ddl, undoable_transaction
from rescind.sql._transaction import resolve
from tests.rescind.sql.bank import BANK, Debit, credit_async, credit_sync, debit_sync, execute
from tests.rescind.sql.conftest import Site, every_client


class Base(DeclarativeBase):
    """The ORM's registry."""


class Ticket(Base):
    """A row that the ORM inserts."""

    __tablename__ = "tickets"
    id: Mapped[int] = mapped_column(primary_key=True)
    seat: Mapped[int]


def run_sql(*statements: str, then: Exception | None = None, swallow: bool = False):
    async def hook(db) -> None:
        for statement in statements:
            with suppress(Exception if swallow else ()):
                await execute(db, statement)
        if then:
            raise then

    return hook


def call_method(name: str, *, swallow: bool = False):
    async def hook(db) -> None:
        with suppress(Exception if swallow else ()):
            await resolve(getattr(db, name)())

    return hook


async def return_object(_: object) -> object:
    return object()


def raise_sqlstate(state: str):
    return run_sql(f"do $$ begin raise sqlstate '{state}'; end $$")


@every_client
async def test_step_returns_typed_result_and_is_undone_once(site: Site, kind: str) -> None:
    await site.use(kind)
    assert (await site.run(ending="commit")).balance == 70
    for own_undos in (0, 1):
        ended = await site.run(own_undos=own_undos)
        assert (ended.balance, ended.report.outcome, site.balance) == (40, Outcome.UNDONE, 70)
        assert (ended.error, Grade.UNVERIFIED in ended.report.grades) == (None, False)
    assert BANK.calls == ["do", "do", "undo", "do", "undo"]


@pytest.mark.parametrize(("cents", "own_undos"), [(30, 2), (101, 1)], ids=["undone", "failed"])
async def test_undo_without_an_applied_step_changes_nothing(site: Site, cents: int, own_undos: int) -> None:
    ended = await site.run(cents=cents, own_undos=own_undos)
    assert (ended.error, BANK.calls.count("undo"), site.balance) == ("NoStepToUndo", own_undos - 1, 100)


@pytest.mark.release
async def test_undo_of_an_independent_call_is_verified_although_another_saga_made_an_equal_one(
    site: Site,
) -> None:
    first = await site.start_applied()
    site.sql("update accounts set cents = 100")  # so that both debits return the same balance
    await site.run(ending="commit")
    await first.signal(Debit.release)
    assert (await first.result()).report.is_fully_undone


async def test_undo_by_id_spares_a_named_row_that_another_saga_got_too(site: Site) -> None:
    first = await site.start_applied(step="named upsert")
    await site.run(step="named upsert", ending="commit")
    await first.signal(Debit.release)
    await site.until_state(first, "stuck")
    assert site.sql("select id from tickets") == [(7,)]


@pytest.mark.parametrize("options", [{}, {"acts_on": ("accounts/{cents}",)}])
def test_step_without_a_statement_about_sharing_is_refused(options) -> None:
    with pytest.raises(ToolRefused, match="writes=Increment"):
        undoable_transaction(Session, debit_sync, undo=credit_sync, activity_name="unstated", **options)


def test_ddl_is_one_statement(site: Site) -> None:
    with psycopg.connect(site.admin) as db:
        db.execute(marker_table_ddl("prepared"), prepare=True)  # as asyncpg sends every statement
    assert site.sql("select * from prepared") == []


@pytest.mark.release
@every_client
@pytest.mark.one_case
async def test_failed_function_has_no_effect_and_is_not_retried(site: Site, kind: str) -> None:
    async def use_after_closing(db) -> None:
        await call_method("close")(db)
        await run_sql("select 1")(db)

    await site.use(kind)
    violation = "UniqueViolation" if "pool" in kind else "IntegrityError"
    for hook, error in [
        (run_sql("insert into tickets (seat) values (1), (1)"), violation),  # deferred until COMMIT
        (run_sql(then=ApplicationError("no", type="Declined", non_retryable=True)), "Declined"),
        (run_sql("select 1 / 0", swallow=True), "Refused"),
        (return_object, "Refused"),
        (use_after_closing, "Refused"),
        *((call_method(name), "Refused") for name in ("commit", "rollback", "close")),
        *([] if "pool" in kind or kind == "django" else [(call_method("begin"), "Refused")]),
    ]:
        BANK.hooks["do"], BANK.calls[:] = [hook], []
        handle = await site.start()
        assert ((await handle.result()).error, BANK.calls, site.balance) == (error, ["do"], 100)
        assert await site.sagas.states(handle) == ["absent"]
    assert site.sql("select * from rescind_steps") == []


@pytest.mark.release
@pytest.mark.parametrize("misuse", ["isolation level", "connection", "session"])
async def test_misuse_that_the_client_library_stops_is_not_retried(site: Site, misuse: str) -> None:
    async def hook(db) -> None:
        if misuse == "isolation level":
            db.isolation_level = psycopg.IsolationLevel.SERIALIZABLE
        (db.connection() if misuse == "connection" else db).close()
        await run_sql("select 1")(db)

    await site.use("pool" if misuse == "isolation level" else "engine")
    if misuse == "session":
        BANK.client = sessionmaker(BANK.client, close_resets_only=False)
    BANK.hooks["do"] = [hook]
    assert ((await site.run()).error, BANK.calls, site.balance) == ("Refused", ["do"], 100)


@pytest.mark.release
@pytest.mark.parametrize("kind", ["engine", "async sessions"])
async def test_session_cannot_commit_after_swallowing_the_error(site: Site, kind: str) -> None:
    async def insist(db) -> None:
        for _ in range(3):
            await call_method("commit", swallow=True)(db)
            await call_method("rollback", swallow=True)(db)
            await run_sql(*["update accounts set cents = 1"] * 2, swallow=True)(db)

    await site.use(kind, pool_size=1)
    BANK.hooks["do"] = [insist]
    assert ((await site.run()).error, site.balance) == ("Refused", 100)
    # Nothing was left in the pool.
    assert ((await site.run(ending="commit")).balance, site.balance) == (70, 70)


@pytest.mark.release
@every_client
@pytest.mark.parametrize("role", ["do", "undo"])
@pytest.mark.parametrize(
    "statements",
    [["commit"], ["commit", "select 1 / 0"], ["rollback", "update accounts set cents = 1", "commit"]],
    ids=["commit", "commit and fail", "second transaction"],
)
@pytest.mark.one_case
async def test_transaction_ended_with_sql_is_escalated(site: Site, kind: str, role: str, statements) -> None:
    await site.use(kind)
    BANK.hooks[role] = [run_sql(*statements)]
    handle = await site.start()
    await site.until_state(handle, "in_doubt" if role == "do" else "stuck")
    assert (BANK.calls.count(role), site.sql("select state in ('open', 'broken') from rescind_steps")) == (
        1,
        [(True,)],
    )


@pytest.mark.parametrize("kind", ["engine", "async pool"])
async def test_contention_is_retried_within_one_attempt(site: Site, kind: str) -> None:
    await site.use(kind)
    BANK.hooks["do"] = [raise_sqlstate("40001"), raise_sqlstate("40P01")]
    assert ((await site.run(attempts=1, ending="commit")).balance, site.balance) == (70, 70)


async def test_savepoints_and_pending_objects_work(site: Site) -> None:
    async def use_session(db: Session) -> None:
        with suppress(Exception), db.begin_nested():
            await execute(db, "update accounts set cents = -1")
        with db.begin_nested():
            db.add(Ticket(seat=1))
        db.add(Ticket(seat=2))

    async def use_connection(db: psycopg.Connection) -> None:
        with suppress(psycopg.Error), db.transaction():
            db.execute("update accounts set cents = -1")

    await site.use("engine")
    BANK.client = scoped_session(sessionmaker(BANK.client))
    BANK.hooks["do"] = [use_session, use_connection]
    await site.run(ending="commit")
    await site.use("pool")
    await site.run(ending="commit")
    assert (site.balance, site.sql("select seat from tickets order by 1")) == (40, [(1,), (2,)])


async def test_compensation_receives_the_typed_result(site: Site) -> None:
    ended = await site.run(step="setter")
    assert (ended.balance, ended.report.outcome, site.balance) == (100, Outcome.UNDONE, 100)


async def test_compensation_can_grade_itself(site: Site) -> None:
    async def grade(_: object) -> Restoration:
        return Restoration.exact()

    BANK.hooks["undo"] = [grade]
    assert Grade.EXACT in (await site.run()).report.grades


def test_session_type_may_be_imported_only_for_type_checkers() -> None:
    scope = {"__name__": __name__}
    exec("def annotated(db: Session, item: str) -> None: ...", scope)
    step = undoable_transaction(list, scope["annotated"], undo=scope["annotated"], detect_conflicts=False)
    assert step.do.__annotations__ == {"item": str, "return": type(None)}


async def test_conflict_goes_to_an_operator(site: Site) -> None:
    BANK.hooks["undo"] = [run_sql(then=Conflict("the account is closed"))]
    await site.until_state(await site.start(), "stuck")
    assert site.balance == 70


async def test_sensitive_argument_is_masked_in_errors(site: Site) -> None:
    await site.use("engine")
    ended = await site.run(cents=101)
    assert (ended.error, "'ada'" in ended.report.model_dump_json()) == ("IntegrityError", False)


@pytest.mark.release
async def test_unusable_database_is_refused_before_the_function_runs(site: Site) -> None:
    await site.use("engine", isolation_level="AUTOCOMMIT")
    errors = [(await site.run()).error]
    await site.use("async pool")
    errors.append((await site.run(step="sync")).error)
    site.sql("drop table rescind_steps")
    ended = await site.run()
    assert ([*errors, ended.error], BANK.calls) == (["Refused"] * 3, [])
    assert "rescind_steps" in ended.report.steps[0].model_dump_json()


def test_step_takes_effect_once_outside_a_saga_and_its_undo_never(site: Site) -> None:
    def connect() -> psycopg.Connection:
        db = psycopg.connect(site.admin, row_factory=dict_row, cursor_factory=psycopg.RawCursor)
        db.execute('set search_path = public, "Odd-One"')  # leaves a transaction open
        return db

    def withdraw(db: psycopg.Connection, cents: int) -> int:
        db.execute("set local search_path = public")
        return db.execute("update accounts set cents = cents - $1 returning cents", [cents]).fetchone()[
            "cents"
        ]

    def deposit(db: psycopg.Connection, cents: int) -> None:
        withdraw(db, -cents)

    site.sql('create schema "Odd-One";' + marker_table_ddl("Odd-One.Marks"))
    step, environment = (
        undoable_transaction(connect, withdraw, undo=deposit, table="Marks", detect_conflicts=False),
        ActivityEnvironment(),
    )
    assert [environment.run(step.do, 30) for _ in range(2)] == [70, 70]
    with pytest.raises(ApplicationError) as reused:
        environment.run(step.do, 31)
    with pytest.raises(ApplicationError) as unmatched:
        environment.run(step.undo, cents=30)
    assert (reused.value.non_retryable, unmatched.value.non_retryable) == (True, True)
    environment.info = dataclasses.replace(environment.info, activity_id="next")
    assert (environment.run(step.do, 30), site.balance) == (40, 40)
    site.sql("""update "Odd-One"."Marks" set state = 'undone', result = null""")
    with pytest.raises(Refused):  # as a late attempt would be
        environment.run(step.do, 30)


@pytest.mark.parametrize(
    "changes",
    [
        {"database": "postgresql://"},
        {"database": Session()},
        {"undo": credit_async},
        {"undo": None},
        {"do": lambda: None},
        {"do": functools.partial(debit_sync)},
        {"table": "steps; drop table accounts"},
        {"lookup": credit_sync},
        {"no_such_option": 1},
    ],
)
def test_invalid_declaration_is_rejected(changes) -> None:
    valid = {"database": Session, "do": debit_sync, "undo": credit_sync, "detect_conflicts": False}
    with pytest.raises(ToolRefused):
        undoable_transaction(**valid | changes)
