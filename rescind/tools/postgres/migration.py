"""Tool that runs a PostgreSQL migration, given both its `up` and its `down` SQL."""

import re
from collections.abc import Callable
from datetime import timedelta
from functools import partial

from temporalio import activity

from rescind import Absent, Applied, Call, Receipt, Restoration, Risk, Tool, Unknown
from rescind._core.worker.coordination._isolation import RunningUndo
from rescind.evidence import Refused
from rescind.evidence.postgres import proves
from rescind.tools.postgres._identity import identify_migrated_database
from rescind.tools.postgres._later_steps import ALREADY_UNDONE, require_no_dependents, undo_step
from rescind.tools.postgres._logical_schema import get_digest, read_schema
from rescind.tools.postgres._migration_file import (
    Script,
    parse_down,
    parse_recorded_up,
    parse_up,
    parse_without_sections,
)
from rescind.tools.postgres._migration_models import Migrate, Migration, MigrationMarker, Touched
from rescind.tools.postgres._observer import Scope, observe
from rescind.tools.postgres._table_content import get_max_rows, use_canonical_settings
from rescind.tools.postgres._transaction import (
    LOCK_RETRIES,
    Cursor,
    apply_once,
    look_up_outcome,
    read_marker_transaction_id,
    reads_marker,
    search_markers,
)
from rescind.tools.postgres._trial import UNDO_TIMEOUT_SECONDS, apply_with_trial
from rescind.tools.postgres._undo_migration import MigrationUndo
from rescind.tools.postgres._undo_old_migration import OldMigrationUndo

__all__ = ["MIGRATE", "Migrate", "Migration", "Touched", "find_migration", "migrate", "migrate_back"]


@activity.defn
async def migrate(call: Call[Migrate]) -> Migration:
    """Run `up` atomically, with a trial of `down` before the commit. The timeout must cover both.

    Raises:
        Refused: The SQL is invalid, `down` restores less than declared or could not run as an undo, or a loss of
            data needs approval.
    """
    request = call.request
    up, down = _parse_scripts(request, parse_recorded_up)

    async def change(cursor: Cursor) -> MigrationMarker:
        _parse_scripts(request, parse_up)  # only now, because an earlier release may have applied it
        work = partial(apply_with_trial, request, up, down, call.undo_key)
        scope = Scope(get_max_rows())
        return await observe(cursor, work, secret=call.undo_key, script=up + down, scope=scope)

    return (
        await apply_once(request.database, call.key, "postgres.migrate", MigrationMarker, change)
    ).to_result()


@activity.defn
async def migrate_back(receipt: Receipt[Migrate, Migration]) -> Restoration:
    """Run `down` and compare the result with the state before `up`. Skip it if the migration was reverted by hand.

    Raises:
        Conflict: `down` would destroy data or objects that were written after the migration, or change data that is
            already restored, or the marker is missing. Nothing was changed.
    """
    call = receipt.call
    request = receipt.call.request

    async def undo(cursor: Cursor, marker: MigrationMarker) -> Restoration:
        if marker.trial is None:
            await require_no_dependents(cursor, call.key, marker.objects)
            up = parse_without_sections(request.up)
            down = parse_without_sections(request.down)
            old = OldMigrationUndo(
                request, up, down, marker, await read_marker_transaction_id(cursor, call.key)
            )
            scope = Scope(get_max_rows())
            return await observe(cursor, old.run, secret=call.undo_key, script=up + down, scope=scope)
        if marker.trial.manual_undo:
            return marker.trial.manual_undo
        up, down = _parse_scripts(request, parse_recorded_up)
        work = MigrationUndo(request, up, down, marker, marker.trial, call.undo_key)
        if not work.is_needed:
            return Restoration.nothing("`up` changed nothing, so `down` was not run")
        await require_no_dependents(cursor, call.key, marker.objects, marker.trial)
        return await work.run(cursor)

    return await undo_step(
        request.database, call.key, MigrationMarker, undo, partial(_check_unmarked, receipt)
    )


async def _check_unmarked(receipt: Receipt[Migrate, Migration], cursor: Cursor) -> Restoration | None:
    """Grade a migration without a marker, or return None if it may be applied. Its result describes no data."""
    request = receipt.call.request
    result = receipt.result
    changes = result.changes or {}
    made = {oid for oid, entry in result.touched.items() if entry.made}
    async with use_canonical_settings(cursor):
        schema = await read_schema(cursor, {d for c in changes.values() for d in (c.before, c.after) if d})
    kept = made & {entry.oid for entry in schema.values()}
    if RunningUndo().is_first_call:  # no earlier attempt can have removed the marker
        is_gone = changes and not kept and all(get_digest(schema, n) == c.before for n, c in changes.items())
        detail = "the marker is missing, and the schema is as before the migration; the data was not compared"
        return Restoration.unverified(detail) if is_gone else None
    # A finished undo leaves what `down` does not remove, and another saga may have run the same migration since.
    is_applied = (
        changes
        and kept == made
        and (
            request.restores == "exact"
            or re.search(r"(?i)\b(drop|alter|create)\b", request.down or request.up)
        )
        and all(get_digest(schema, name) == change.after for name, change in changes.items())
        and all(
            other.changes != changes for other in await search_markers(cursor, min(changes), MigrationMarker)
        )
    )
    return None if is_applied else ALREADY_UNDONE


@reads_marker
@activity.defn
async def find_migration(call: Call[Migrate]) -> Applied[Migration] | Absent | Unknown:
    """Look up the marker that was committed with the migration."""
    outcome = await look_up_outcome(call.request.database, call.key, MigrationMarker)
    return Applied[Migration](result=outcome.result.to_result()) if isinstance(outcome, Applied) else outcome


MIGRATE = Tool(
    name="postgres.migrate",
    description=(
        "Run the SQL `up` in one transaction, with a trial of `down`. A migration that loses data waits for approval. "
        "The undo runs `down` unless that would destroy later changes, and reports anything left over or lost."
    ),
    forward=migrate,
    compensate=migrate_back,
    lookup=find_migration,
    system=identify_migrated_database,
    is_reversible=True,
    acts_on=("postgres/{database}",),
    loses_if=("restores", "residue"),
    risk=Risk.MEDIUM,
    retries=LOCK_RETRIES,
    timeout=timedelta(seconds=10),
    undo_timeout=timedelta(seconds=UNDO_TIMEOUT_SECONDS),
    classify_error=proves,
)


def _parse_scripts(request: Migrate, read_up: Callable[[str], Script]) -> tuple[Script, Script]:
    field = "up"
    try:
        up = read_up(request.up)
        field = "down"
        return up, parse_down(request.up, request.down)
    except ValueError as error:
        raise Refused(
            f"`{field}` of the migration {request.name!r} is invalid, so nothing was run: {error}"
        ) from None
