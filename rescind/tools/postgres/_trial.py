"""Runs `up`, tries `down` in a savepoint, and finds what `down` does not restore."""

import asyncio
import time
from dataclasses import dataclass, field, replace

from psycopg import errors

from rescind import require_approval
from rescind.evidence import Conflict, Refused
from rescind.tools.postgres._footprint import (
    MAX_LISTED_ENTRIES,
    Footprints,
    record_footprints,
    record_row_claims,
)
from rescind.tools.postgres._identity import read_migration_identity
from rescind.tools.postgres._introspection import (
    TableDefinition,
    hash_table_rows,
    read_created_or_altered_oids,
    read_table_definitions,
)
from rescind.tools.postgres._logical_schema import describe_unrestored_objects
from rescind.tools.postgres._migration_file import Script, build_self_removal_error, find_appended_down
from rescind.tools.postgres._migration_models import Migrate, MigrationMarker, Touched, Trial
from rescind.tools.postgres._net_effect import find_repeated_drop, find_self_removal
from rescind.tools.postgres._observer import Observer, Snapshot
from rescind.tools.postgres._session import read_script_settings
from rescind.tools.postgres._statement_parser import Statement
from rescind.tools.postgres._table_content import MAX_ROWS_VARIABLE
from rescind.tools.postgres._table_diff import WHOLE_ROWS, TableDiff, describe_data, diff_tables
from rescind.tools.postgres._transaction import Cursor, fetch_one, format_database_error
from rescind.tools.postgres._undo_migration import MigrationUndo

UNDO_TIMEOUT_SECONDS = 60
"""Time limit for `down`. The step's `timeout` applies to `up` and the trial."""

_HELPER_PREFIXES = ("the extension ", "the schema ", "the type ", "the function ")


@dataclass(slots=True)
class _Findings:
    """How the data after `up` and `down` differs from the original.

    Attributes:
        lost: Existing data that was not restored.
        at_risk: Existing data that may have changed and could not be compared.
        uncompared: Anything else that could not be compared.
        leftover: Differences that make the undo `residue`.
        harmless: Differences that make the undo `equivalent`.
    """

    lost: list[str] = field(default_factory=list[str])
    at_risk: list[str] = field(default_factory=list[str])
    uncompared: list[str] = field(default_factory=list[str])
    leftover: list[str] = field(default_factory=list[str])
    harmless: list[str] = field(default_factory=list[str])


async def apply_with_trial(
    request: Migrate, up: Script, down: Script, secret: str, observer: Observer
) -> MigrationMarker:
    """Run `up` and return its marker.

    Raises:
        Refused: `up` undoes itself, `down` fails or restores less than declared, the undo would reject it, or a loss
            of data has not been approved.
    """
    before = await observer.lock_and_read()
    definitions = await read_table_definitions(observer.cursor)
    applied = await observer.run(up, before)
    _reject_self_removal(request, await asyncio.to_thread(_find_reversal, up, down, before, applied))
    settings = await read_script_settings(observer.cursor, f"{request.up}\n{request.down}")
    undone = await _try_down(observer, request, down, applied)
    appended = find_appended_down(up, down) if _has_drop(down) else None
    if appended is not None and undone is not None:
        is_down_done = await asyncio.to_thread(_is_reverted, applied, undone)
        _reject_self_removal(request, appended if is_down_done else None)
    findings = await asyncio.to_thread(_compare_data, before, applied, undone)
    may_lose = bool(findings.lost or findings.at_risk)
    if request.restores == "exact" and not may_lose:
        if undone is None:
            raise Refused(
                f"`down` of the migration {request.name!r} cannot be tested to restore exactly, because it uses an "
                "enum value that `up` adds. Nothing was changed. Add the value in an earlier migration, or change "
                "`restores`"
            )
        unrestored = describe_unrestored_objects(undone.changes | applied.changes, undone.digests)
        if different := unrestored + findings.leftover:
            raise Refused(
                f"`down` of the migration {request.name!r} does not restore exactly: {', '.join(different)}. Nothing "
                "was changed. Fix `down`, or change `restores` to match"
            )
    trial = await asyncio.to_thread(_record_trial, before, applied, undone, findings)
    trial = trial.model_copy(update=await _read_conditions(observer, request, settings))
    marker = MigrationMarker(
        name=request.name,
        touched=await _list_touched_tables(observer.cursor, definitions, applied),
        changes=applied.changes,
        lost=findings.lost,
        different=findings.leftover if undone else [],
        overwritten=findings.at_risk + findings.uncompared,
        trial=trial,
    )
    undo = MigrationUndo(request, up, down, marker, trial, secret)
    if undone and undo.is_needed:
        try:
            await undo.rehearse(observer, applied, undone)
        except Conflict as conflict:
            reason = str(conflict).partition(". Nothing was changed")[0]
            raise Refused(
                f"the migration {request.name!r} could not be undone: {reason}. Nothing was changed. Fix `down`. "
                f"To drop what existed, set `restores: residue`; to check a larger table, raise {MAX_ROWS_VARIABLE}"
            ) from None
    if may_lose and request.restores != "residue":  # a declared loss was approved before the step started
        require_approval(_format_approval_reason(request, findings, ran_down=undone is not None))
    return marker


async def _read_conditions(
    observer: Observer, request: Migrate, settings: dict[str, str]
) -> dict[str, object]:
    """Return the fields of `Trial` that say where, when and with which settings it ran."""
    cursor = observer.cursor
    (now,) = await fetch_one(cursor, "SELECT (extract(epoch FROM clock_timestamp()) * 1000000)::bigint")
    return {
        "system": await read_migration_identity(cursor, request),
        "applied_at": now,
        "settings": settings,
        "max_rows": observer.scope.max_rows,
    }


async def _try_down(observer: Observer, request: Migrate, down: Script, applied: Snapshot) -> Snapshot | None:
    """Return the state after `down`, or None if PostgreSQL cannot run it until `up` is committed."""
    started_at = time.monotonic()
    subject = f"`down` of the migration {request.name!r}"
    try:
        undone = await observer.run_and_roll_back(down, applied)
    except errors.UnsafeNewEnumValueUsage:
        return None
    except (
        errors.ProgrammingError,
        errors.DataError,
        errors.IntegrityError,
        errors.NotSupportedError,
        errors.ObjectInUse,
        errors.ObjectNotInPrerequisiteState,
        errors.DependentObjectsStillExist,
    ) as error:
        raise Refused(
            f"{subject} fails: {format_database_error(error)}. Nothing was changed. Fix the SQL"
        ) from error
    if (seconds := time.monotonic() - started_at) > UNDO_TIMEOUT_SECONDS / 2:
        raise Refused(
            f"{subject} took {seconds:.0f} s, more than half of the {UNDO_TIMEOUT_SECONDS} s undo timeout. Nothing "
            "was changed. Run the migration manually"
        )
    return undone


def _format_approval_reason(request: Migrate, findings: _Findings, *, ran_down: bool) -> str:
    risks: list[str] = []
    if findings.lost:
        verdict = "does not restore" if ran_down else "could not be tested to restore"
        risks.append(f"would lose {', '.join(findings.lost)}, which `down` {verdict}")
    if findings.at_risk:
        risks.append(
            f"could change existing values in {', '.join(findings.at_risk)}, which cannot be compared (unreadable, or "
            f"above {MAX_ROWS_VARIABLE}), so its undo is unverified and may overwrite later edits"
        )
    return f"the migration {request.name!r} {', and '.join(risks)}. Nothing is committed without approval"


def _compare_data(before: Snapshot, applied: Snapshot, undone: Snapshot | None) -> _Findings:
    findings = _Findings()
    final = undone or applied
    for diff in diff_tables(before.tables, final.tables, follow_renames=undone is None):
        _compare_table(diff, findings)
    _compare_sequences_and_views(before, final, findings)
    _compare_catalogs(before, applied, final, findings)
    return findings


def _compare_table(diff: TableDiff, findings: _Findings) -> None:
    old = diff.source
    new = diff.target
    if diff.is_compared:
        emptied = [
            name
            for name, column in diff.dropped.items()
            if not column.is_derived and any(value != old.null for value in column.values)
        ]
        findings.lost += [
            f"{'all' if len(rows) == old.rows else 'some'} {describe_data(old, column)}"
            for column, rows in diff.missing.items()
        ]
        findings.lost += [f"all {describe_data(old, column)}" for column in emptied]
        added = new.rows - old.rows + len(diff.missing.get(WHOLE_ROWS, ())) if new else 0
    elif new is None or diff.may_change_values():
        findings.at_risk.append(old.name)
        return
    else:
        added = new.relation.writes.inserted - old.relation.writes.inserted
    if added:
        findings.leftover.append(f"{added} rows remain in {old.name}")


def _compare_sequences_and_views(before: Snapshot, final: Snapshot, findings: _Findings) -> None:
    for oid, relation in sorted(before.relations.items()):
        name = relation.name
        current = final.relations.get(oid)
        if relation.kind == "m" and (
            current is None or current.filenode != relation.filenode or current.writes != relation.writes
        ):
            findings.harmless.append(f"the materialized view {name} was refreshed")
        if (old := before.sequences.get(name)) is None:
            continue
        new = final.sequences.get(current.name if current else name, 1)
        if new > old:
            findings.harmless.append(f"the sequence {name} has advanced")
        elif new < old and current:
            findings.leftover.append(
                f"the sequence {name} was reset to {abs(new - abs(current.increment or 1))}"
            )
        elif new < old:
            findings.lost.append(f"the position of the sequence {name}")


def _compare_catalogs(before: Snapshot, applied: Snapshot, final: Snapshot, findings: _Findings) -> None:
    """Report writes to the catalogs whose content is not read. An extension's version stands for its objects."""
    has_extension = any(name.startswith("the extension ") for name in applied.changes)
    for name, total in sorted(final.catalog_writes.items()):
        writes = total.count_since(before.catalog_writes[name])
        if name == "pg_largeobject" and any(writes):
            findings.at_risk.append("large objects")
        elif writes.inserted != writes.deleted:
            findings.leftover.append(f"the system catalog {name} was not restored")
        elif any(writes) and not has_extension:
            findings.uncompared.append(f"the system catalog {name}")


def _record_trial(before: Snapshot, applied: Snapshot, undone: Snapshot | None, findings: _Findings) -> Trial:
    expected = undone or before  # an untested `down` is expected to restore the original
    diffs = diff_tables(applied.tables, expected.tables, follow_renames=True)
    written = diff_tables(expected.tables, applied.tables, follow_renames=True)
    unchecked = {
        diff.source.name: max(0, diff.count_deleted())
        for diff in diffs
        if not diff.is_compared and (diff.target or diff.source).name in findings.at_risk
    }
    removed = record_footprints(diffs)
    if findings.lost:
        _add_own_values(removed, before, applied)
    checksums_before = before.compute_checksums()
    checksums_after = applied.compute_checksums()
    restored = record_footprints(written)
    is_listed = all(each.entries for columns in restored.values() for each in columns.values())
    return Trial(
        ran_down=undone is not None,
        is_no_op=checksums_before == checksums_after and not _has_other_changes(before, applied),
        tables=[table.relation.oid for table in applied.tables],
        claimed_rows=record_row_claims(diffs + written),
        down_objects={name: change.before for name, change in undone.changes.items()} if undone else {},
        checksums_before=checksums_before,
        checksums_after=checksums_after,
        column_order={table.name: [column.name for column in table.columns] for table in before.tables},
        removed=removed,
        restored=restored,
        restored_sample={} if is_listed else record_footprints(written, MAX_LISTED_ENTRIES),
        created=sorted(
            {(each.oid, each.column) for name, each in applied.schema.items() if name in applied.changes}
            - {(each.oid, each.column) for each in before.schema.values()}
        ),
        initial_values={
            diff.source.name: _list_initial_values(diff, before) for diff in diffs if diff.dropped
        },
        unchecked=unchecked,
        sequences=applied.sequences,
        harmless=findings.harmless,
    )


def _reject_self_removal(request: Migrate, statement: Statement | None) -> None:
    if statement is not None:
        problem = build_self_removal_error(statement)
        raise Refused(f"`up` of the migration {request.name!r} is invalid. Nothing was changed: {problem}")


def _has_drop(script: Script) -> bool:
    return any("DROP" in statement.shape.split() for statement in script)


def _find_reversal(up: Script, down: Script, before: Snapshot, applied: Snapshot) -> Statement | None:
    """Return the statement from which `up` reversed its own work, apart from helpers such as a table's enum type."""
    repeated = find_appended_down(up, down) or find_repeated_drop(up, down)
    statement = repeated or find_self_removal(up, in_trial=True)
    if repeated or not _has_drop(down):  # otherwise the helpers may be what the migration is for
        changes = {
            name: change
            for name, change in applied.changes.items()
            if name in before.schema or not name.startswith(_HELPER_PREFIXES)
        }
        applied = replace(applied, changes=changes)
    return statement if statement and _is_reverted(before, applied) else None


def _is_reverted(before: Snapshot, applied: Snapshot) -> bool:
    """Return whether `up` left the schema and the data as they were. A reverted insert still advances a sequence."""
    return before.compute_checksums() == applied.compute_checksums() and not _has_other_changes(
        replace(before, sequences=applied.sequences, catalog_writes=applied.catalog_writes), applied
    )


def _has_other_changes(before: Snapshot, applied: Snapshot) -> bool:
    """Return whether `up` may have changed anything that the checksums of tables do not cover."""
    unscanned = [table.relation for table in before.tables if not table.is_scanned]
    views = [relation for relation in before.relations.values() if relation.kind == "m"]
    return (
        bool(applied.changes)
        or (before.sequences, before.catalog_writes) != (applied.sequences, applied.catalog_writes)
        or any(old.kind == "f" or applied.relations.get(old.oid) != old for old in unscanned + views)
    )


def _add_own_values(removed: Footprints, before: Snapshot, applied: Snapshot) -> None:
    """Let `down` overwrite what `up` wrote. A trial misses that for `updated_at`, as both scripts see one `now()`."""
    own = record_footprints(diff_tables(applied.tables, before.tables, follow_renames=True))
    for table, columns in own.items():
        columns.pop(WHOLE_ROWS, None)
        removed[table] = columns | removed.get(table, {})


def _list_initial_values(diff: TableDiff, before: Snapshot) -> dict[str, list[int]]:
    """Return the hashes that each added column holds. If `up` wrote no row, all rows have the first row's value."""
    new = diff.source.relation
    old = before.relations.get(new.oid)
    if old is None or (old.filenode, old.writes) != (new.filenode, new.writes):
        return {}
    return {
        column.name: [*column.values[:1], *([] if column.default is None else [column.default])]
        for column, layout in zip(diff.source.columns, new.layout, strict=True)
        if column.name in diff.dropped and layout not in old.layout and not column.is_derived
    }


async def _list_touched_tables(
    cursor: Cursor, before: dict[int, TableDefinition], applied: Snapshot
) -> dict[int, Touched]:
    touched: dict[int, Touched] = {}
    definitions = await read_table_definitions(cursor)
    for oid in sorted(await read_created_or_altered_oids(cursor) & definitions.keys()):
        # Only own changes count, and not concurrent DDL from other sessions.
        if before.get(oid) != (current := definitions[oid]):
            relation = applied.relations.get(oid)
            is_hashed = oid not in before and relation and relation.has_rows and relation.is_readable
            rows = await hash_table_rows(cursor, current) if is_hashed else None
            touched[oid] = Touched(made=oid not in before, definition=current, rows=rows)
    return touched
