"""Runs migration scripts and reads the schema and the affected data before and after each.

A script's text does not show all that it writes, because of cascades, triggers and dynamic SQL. The transaction's locks
do. If a script writes to a table that was not read first, the work is rolled back and repeated with that table.
It is also repeated if the schema changed without a trace of who did it. Only a change that happens again is its own.
"""

import hashlib
from collections.abc import Awaitable, Callable, Collection
from dataclasses import dataclass, field

import psycopg
from psycopg import sql

from rescind.evidence import Refused
from rescind.tools.postgres._logical_schema import (
    Schema,
    SchemaChanges,
    Writes,
    find_own_changes,
    read_catalog_writes,
    read_schema,
)
from rescind.tools.postgres._migration_file import Script
from rescind.tools.postgres._relations import (
    Relation,
    Relations,
    Targets,
    find_setval_targets,
    guess_targets,
    read_relations,
    read_write_locks,
)
from rescind.tools.postgres._session import read_session, reset_session
from rescind.tools.postgres._table_content import (
    Table,
    find_unscannable,
    read_table,
    use_canonical_settings,
)
from rescind.tools.postgres._transaction import Cursor, fetch_one

_GROWTH_FACTOR = 3
"""How far scanned tables may grow beyond the limit, so that what `up` adds does not prevent its undo."""


@dataclass(frozen=True, slots=True)
class Snapshot:
    """The database at one point of the transaction.

    Attributes:
        changes: What the preceding script did to the schema.
        tables: The tables that the scripts write or create.
        sequences: The next values of the sequences that the scripts use, negated for descending ones.
    """

    schema: Schema
    changes: SchemaChanges
    relations: Relations
    tables: list[Table]
    sequences: dict[str, int]
    catalog_writes: dict[str, Writes]

    @property
    def digests(self) -> dict[str, str]:
        """The definition hashes of all schema objects."""
        return {name: entry.digest for name, entry in self.schema.items()}

    def compute_checksums(self) -> dict[str, str]:
        """Return the checksums of the scanned tables."""
        return {table.name: table.compute_checksum() for table in self.tables if table.is_scanned}


@dataclass(frozen=True, slots=True)
class Scope:
    """What is known before the scripts run. Only an undo knows more than the limit.

    Attributes:
        max_rows: The limit on scanned rows.
        names: Relations that are known to be affected.
        scanned: The tables that the step scanned.
        digests: The definition hashes that the step recorded.
    """

    max_rows: int
    names: Collection[str] = ()
    scanned: Collection[str] = ()
    digests: Collection[str] = ()


class _RunAgain(Exception):
    """A script wrote to relations that were not read before it ran, or another session may have changed the schema."""

    def __init__(self, targets: Targets) -> None:
        super().__init__()
        self.targets = targets


@dataclass(slots=True)
class Observer:
    """Takes the snapshots of one run.

    Attributes:
        seed: Seeds the hashes of values.
        relations: All relations before the first script.
        skipped: Targets that are too large or unreadable. They are neither locked nor scanned.
        untraced: The objects that changed without a trace in earlier runs, each with its hash at that run's start.
    """

    cursor: Cursor
    seed: int
    scope: Scope
    relations: Relations
    targets: Targets
    setval_targets: set[int]
    skipped: set[int]
    untraced: set[tuple[str, str | None]]
    _initial_digests: dict[str, str] = field(default_factory=dict[str, str])

    async def lock_and_read(self) -> Snapshot:
        """Block other writers of the targets until the transaction ends, and take the first snapshot."""
        for oid, is_altered in self.targets.items():
            relation = self.relations[oid]
            if relation.kind in ("r", "p") and relation.is_lockable and oid not in self.skipped:
                # Take the final mode at once, because upgrading a lock can deadlock with the application.
                mode = sql.SQL("ACCESS EXCLUSIVE" if is_altered else "EXCLUSIVE")
                await self.cursor.execute(
                    sql.SQL("LOCK ONLY {} IN {} MODE").format(relation.identifier, mode)
                )
        await self._protect_sequences(self.relations)
        snapshot = await self._take_snapshot(None)
        self.relations = snapshot.relations
        self._initial_digests = snapshot.digests
        return snapshot

    async def run(self, script: Script, previous: Snapshot) -> Snapshot:
        """Run a script as if in a session of its own, and take a snapshot. An error gets its line as a note."""
        session = await read_session(self.cursor)
        for statement in script:
            try:
                await self.cursor.execute(statement.text.encode())
            except psycopg.Error as error:
                error.add_note(f"at line {statement.line}")
                raise
        await reset_session(self.cursor, *session)
        return await self._take_snapshot(previous)

    async def run_and_roll_back(self, script: Script, previous: Snapshot) -> Snapshot:
        """Return the snapshot that a script would lead to."""
        async with self.cursor.connection.transaction(force_rollback=True):
            await self._protect_sequences(previous.relations)
            return await self.run(script, previous)

    def _select_observed(self, relations: Relations, locked: Collection[int]) -> list[Relation]:
        """Return the targets and the relations that this transaction created."""
        oids = self.targets.keys() | {oid for oid in locked if oid not in self.relations}
        return sorted((relations[oid] for oid in oids & relations.keys()), key=lambda relation: relation.name)

    async def _protect_sequences(self, relations: Relations) -> None:
        """Make `nextval` and `setval` roll back with the current savepoint. Other sessions' calls wait meanwhile."""
        for relation in self._select_observed(relations, await read_write_locks(self.cursor)):
            is_in_use = relation.parent in self.skipped and relation.oid not in self.setval_targets
            if relation.kind == "S" and relation.is_owned and not is_in_use:
                # Even a no-op ALTER moves the sequence to a new file, which a rollback discards.
                change = sql.SQL("ALTER SEQUENCE {} INCREMENT BY {}")
                await self.cursor.execute(change.format(relation.identifier, relation.increment))

    async def _take_snapshot(self, previous: Snapshot | None) -> Snapshot:
        cursor = self.cursor
        locks = await read_write_locks(self.cursor)
        async with use_canonical_settings(cursor):
            relations = await read_relations(cursor)
            if previous and (missed := self._find_missed_targets(relations, locks)):
                raise _RunAgain(missed)
            schema = await read_schema(cursor, self.scope.digests)
            altered = {oid for oid, modes in locks.items() if modes != {"RowExclusiveLock"}}
            changes: SchemaChanges = {}
            if previous:
                changes, names = await find_own_changes(cursor, previous.schema, schema, altered)
                if new := {(name, self._initial_digests.get(name)) for name in names} - self.untraced:
                    self.untraced.update(new)
                    raise _RunAgain({})
            observed = self._select_observed(relations, locks)
            tables = await self._read_tables(observed)
            sequences = await _read_sequences(cursor, observed)
            return Snapshot(schema, changes, relations, tables, sequences, await read_catalog_writes(cursor))

    def _find_missed_targets(self, relations: Relations, locks: dict[int, set[str]]) -> Targets:
        return {
            oid: "AccessExclusiveLock" in locks[oid]
            for oid in (locks.keys() & self.relations.keys()) - self.targets.keys()
            if self.relations[oid].kind in ("f", "S") or relations.get(oid) != self.relations[oid]
        }

    async def _read_tables(self, observed: list[Relation]) -> list[Table]:
        limit = _GROWTH_FACTOR * self.scope.max_rows
        created = [relation for relation in observed if relation.oid not in self.relations]
        skipped = self.skipped | await find_unscannable(self.cursor, created, 2 * self.scope.max_rows)
        return [
            await read_table(self.cursor, relation, self.seed, 0 if relation.oid in skipped else limit)
            for relation in observed
            if relation.has_rows
        ]


async def observe[ResultT](
    cursor: Cursor,
    work: Callable[[Observer], Awaitable[ResultT]],
    *,
    secret: str,
    script: Script,
    scope: Scope,
) -> ResultT:
    """Run `work`, and repeat it until it writes only to relations that were read first.

    Args:
        cursor: The cursor of the step's transaction.
        work: Runs the scripts.
        secret: Seeds the hashes. Every database role can read a marker, and must not be able to guess values from it.
        script: The statements to guess the targets from.
        scope: The limit on scanned rows, and what the step recorded.
    """
    if (await fetch_one(cursor, "SHOW track_counts"))[0] != "on":
        raise Refused(
            "cannot find the tables that a migration writes. Nothing was changed. Turn track_counts on"
        )
    seed = int.from_bytes(hashlib.sha256(secret.encode()).digest()[:7])
    async with use_canonical_settings(cursor):
        relations = await read_relations(cursor)
    setval_targets = await find_setval_targets(cursor, script, relations)
    targets = {
        oid: False
        for oid, relation in relations.items()
        if relation.name in scope.names or oid in setval_targets
    }
    targets |= await guess_targets(cursor, script, relations)
    untraced: set[tuple[str, str | None]] = set()
    while True:
        targets = _add_descendants(targets, relations)
        skipped = await select_skipped(cursor, [relations[oid] for oid in targets], scope)
        skipped |= _find_ancestors(skipped, relations)
        observer = Observer(cursor, seed, scope, relations, targets, setval_targets, skipped, untraced)
        try:
            async with cursor.connection.transaction():
                return await work(observer)
        except _RunAgain as missed:
            relations = observer.relations
            targets = targets | missed.targets


async def select_skipped(cursor: Cursor, targets: list[Relation], scope: Scope) -> set[int]:
    """Return the targets that are too large or unreadable."""
    known = {table.oid: table for table in targets if table.name in scope.scanned}
    async with use_canonical_settings(cursor):
        skipped = await find_unscannable(cursor, targets, scope.max_rows)
        if skipped.isdisjoint(known):
            return skipped
        outgrown = await find_unscannable(cursor, known.values(), _GROWTH_FACTOR * scope.max_rows)
        return skipped.difference(known) | outgrown


def _add_descendants(targets: Targets, relations: Relations) -> Targets:
    """Add partitions, child tables and owned sequences. Parents come first, as in PostgreSQL's own lock order."""
    targets = {oid: is_altered for oid, is_altered in targets.items() if oid in relations}
    ordered: Targets = {}
    level = {oid: targets[oid] for oid in sorted(targets) if relations[oid].parent not in targets}
    while level:
        ordered |= level
        level = {
            oid: level[relation.parent] or targets.get(oid, False)
            for oid, relation in relations.items()
            if relation.parent is not None and relation.parent in level
        }
    return ordered


def _find_ancestors(oids: set[int], relations: Relations) -> set[int]:
    """Return the partitioned tables above these, whose locks would block writes to them."""
    parents = {parent for oid in oids if (parent := relations[oid].parent) and relations[parent].kind == "p"}
    return parents and parents | _find_ancestors(parents, relations)


async def _read_sequences(cursor: Cursor, relations: list[Relation]) -> dict[str, int]:
    values: dict[str, int] = {}
    for relation in relations:
        if relation.increment and relation.is_readable:
            query = sql.SQL("SELECT last_value, is_called FROM {}").format(relation.identifier)
            last, is_called = await fetch_one(cursor, query)
            values[relation.name] = (last + relation.increment * is_called) * (
                1 if relation.increment > 0 else -1
            )
    return values
