"""Finds the later steps that an undo conflicts with, from their markers. Equal content does not rule a conflict out.

The ledger cannot do this, because a migration's request does not name the objects and rows that it changes.
Its resource is the whole database, so with `detect_conflicts` any later migration would block an undo.
"""

from collections.abc import AsyncGenerator, Awaitable, Callable, Collection, Iterator
from contextlib import asynccontextmanager

from psycopg import errors
from pydantic import BaseModel, Field

from rescind import Restoration, Result
from rescind._core.worker.coordination._isolation import RunningUndo, StepConflict
from rescind.evidence import Conflict
from rescind.tools.postgres._manual_undo import build_scope, doubt_equal_data, find_manual_undo
from rescind.tools.postgres._migration_models import MigrationMarker, Touched, Trial
from rescind.tools.postgres._observer import Observer, observe
from rescind.tools.postgres._table_diff import WHOLE_ROWS
from rescind.tools.postgres._transaction import (
    Cursor,
    format_database_error,
    read_later_markers,
    replace_marker,
    undo_once,
)

ALREADY_UNDONE = Restoration.nothing("this change was never applied or is already undone")


class _AnyMarker(BaseModel):
    """The fields in which the tools' markers hold the OIDs of tables."""

    oid: int | None = None
    table: int | None = None
    touched: dict[int, Touched] = Field(default_factory=dict[int, Touched])
    trial: Trial | None = None

    @property
    def tables(self) -> set[int]:
        written = self.trial.tables if self.trial else []
        return {*filter(None, (self.oid, self.table)), *self.touched, *written}


async def undo_step[ResultT: Result](
    database: str,
    key: str,
    model: type[ResultT],
    undo: Callable[[Cursor, ResultT], Awaitable[Restoration]],
    check_unmarked: Callable[[Cursor], Awaitable[Restoration | None]],
) -> Restoration:
    """Call `undo_once`, and attribute a conflict to the newest later step on the same tables.

    If the marker is missing, `check_unmarked` grades what is left, or returns None if the change may still be there.
    """

    async def require_gone(cursor: Cursor) -> Restoration:
        if restoration := await check_unmarked(cursor):
            return restoration
        raise Conflict(
            f"the step's marker is missing from the schema rescind_marks in {database!r}, but its change may still be "
            "there. Nothing was changed. Check the database, undo manually what is left, and resolve the step"
        )

    async def undo_and_attribute(cursor: Cursor, marker: ResultT) -> Restoration:
        async with _attribute_conflicts(cursor, key, marker):
            return await undo(cursor, marker)

    return await undo_once(database, key, model, undo_and_attribute, require_gone)


@asynccontextmanager
async def _attribute_conflicts(cursor: Cursor, key: str, marker: BaseModel) -> AsyncGenerator[None]:
    later = await read_later_markers(cursor, key, _AnyMarker)
    tables = _AnyMarker.model_validate(marker, from_attributes=True).tables
    later = {other: found for other, found in later.items() if not (found.trial and found.trial.manual_undo)}
    related = [other for other, found in later.items() if found.tables & tables]
    try:
        yield
    except Conflict as error:
        for other in () if isinstance(error, StepConflict) else related:
            if not await is_resolved(other):
                raise StepConflict(str(error), other) from error
        raise
    except errors.DependentObjectsStillExist as error:
        detail = error.diag.message_detail or ""
        dependents = [
            other
            for other, found in later.items()
            if any(entry.definition.table in detail for entry in found.touched.values())
        ]
        if keys := dependents or related:
            raise StepConflict(f"{format_database_error(error)}. Nothing was changed", keys[0]) from error
        raise


async def require_no_dependents(
    cursor: Cursor, key: str, objects: Collection[str], trial: Trial | None = None
) -> None:
    """Raise `Conflict` if a later migration changed or relies on these objects, or on the rows of this trial."""
    for other, later in (await read_later_markers(cursor, key, MigrationMarker)).items():
        if later.trial is None or later.trial.manual_undo:
            continue
        shared = later.objects.intersection(objects)
        shared.update(_iter_shared_data(trial, later.trial) if trial else ())
        if shared and not await _is_undone_manually(cursor, other, later, later.trial):
            raise StepConflict(
                f"the later migration {later.name!r} also relies on {', '.join(sorted(shared))}. Nothing was changed. "
                "Keep this step's effect, or undo the later migration first. If that was waived and is gone, remove "
                f"its marker {other} from the schema rescind_marks",
                other,
            )


async def is_resolved(key: str) -> bool:
    """Return whether an operator has reported the later step with this marker as undone by hand."""
    return (await RunningUndo().fetch_later_step(key))[1]


async def _is_undone_manually(cursor: Cursor, key: str, marker: MigrationMarker, trial: Trial) -> bool:
    """Return whether the database or an operator says so. The former is recorded for that migration's own undo."""
    secret, is_reported = await RunningUndo().fetch_later_step(key)

    async def check(observer: Observer) -> Restoration | None:
        current = await observer.lock_and_read()
        found = await find_manual_undo(cursor, marker, trial, current, has_seed=secret is not None)
        return found and doubt_equal_data(found, marker, current)

    async with cursor.connection.transaction(force_rollback=True):  # releases the locks
        found = await observe(cursor, check, secret=secret or "", script=[], scope=build_scope(marker, trial))
    if found:
        noted = marker.model_copy(update={"trial": trial.model_copy(update={"manual_undo": found})})
        await replace_marker(cursor, key, "postgres.migrate", noted)
    return found is not None or is_reported


def _iter_shared_data(earlier: Trial, later: Trial) -> Iterator[str]:
    if later.is_no_op and not (later.claimed_rows or later.down_objects):
        # Neither script shows what it found in place, so it may rely on anything in the tables that they name.
        yield from earlier.claimed_rows.keys() & later.checksums_after.keys()
    for table, columns in earlier.claimed_rows.items():
        for column, rows in columns.items():
            for other_column, other_rows in later.claimed_rows.get(table, {}).items():
                if rows is None or other_rows is None:
                    is_shared = column == other_column != WHOLE_ROWS
                else:
                    can_overlap = column == other_column or WHOLE_ROWS in (column, other_column)
                    is_shared = can_overlap and not set(rows).isdisjoint(other_rows)
                if is_shared:
                    yield f"rows of {table}"
