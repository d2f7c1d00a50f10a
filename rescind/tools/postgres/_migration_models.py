"""The request, result and marker of a migration."""

from typing import Annotated, Literal

from pydantic import Field, ValidationInfo, field_validator
from temporalio import workflow

from rescind import Request, Restoration, Result, WhenNew
from rescind._core.contract._models import NEW, FrozenModel
from rescind.tools._settings import DatabaseAlias
from rescind.tools.postgres._footprint import Footprints, RowClaims
from rescind.tools.postgres._introspection import TableDefinition
from rescind.tools.postgres._logical_schema import SchemaChange
from rescind.tools.postgres._migration_file import parse_down, parse_recorded_up, parse_up


def _validate_new_up(up: str) -> None:
    """A workflow may be replaying a request that an earlier release accepted, so there the activity rejects it."""
    (parse_recorded_up if workflow.in_workflow() else parse_up)(up)


class Migrate(Request):
    """Run an SQL migration. To only add a column or rename a table, prefer the tool for that if it is offered.

    Attributes:
        database: Alias of a database configured on the worker.
        name: Display name. It is not used to decide whether the migration already ran.
        up: Statements that apply the change, run in one transaction, or a whole file with up and down sections.
        down: Statements that undo the change, tested before `up` is committed. Required unless `up` has a down
            section.
        restores: The best grade that the undo can get. `exact` rejects a `down` that leaves anything behind.
            `residue` declares a loss of data, which is approved before the migration is tested.
        difference: What differs or remains after `down`, unless `restores` is `exact`.
    """

    database: DatabaseAlias
    name: str = Field(min_length=1)
    up: Annotated[str, Field(min_length=1), WhenNew(_validate_new_up)]
    down: str = Field(default="", validate_default=True)
    restores: Literal["exact", "equivalent", "residue"] = "equivalent"
    # Hashed with the request: do not reword.
    difference: str = "what the migration's own down leaves different"

    @field_validator("down")
    @classmethod
    def _validate_new_down(cls, down: str, info: ValidationInfo) -> str:
        if info.context == NEW and "up" in info.data:
            parse_down(info.data["up"], down)
        return down


class Touched(FrozenModel):
    """The state of a table or view after the migration created or altered it.

    Attributes:
        made: Whether the migration created the table.
        definition: The name and a hash of the columns, constraints, indexes and triggers.
        rows: The row count and a hash of the rows, if the migration created the table.
    """

    made: bool
    definition: TableDefinition
    rows: str | None = None


class MigrationWrites(FrozenModel):
    """Data that a migration added to existing tables, by table OID.

    Attributes:
        rows: Number of added rows.
        values: Number of non-default values in each added column, by attribute number.
    """

    rows: dict[int, int] = Field(default_factory=dict[int, int])
    values: dict[int, dict[int, int]] = Field(default_factory=dict[int, dict[int, int]])


class Migration(Result):
    """An applied migration and the findings of its trial.

    Attributes:
        name: Display name.
        touched: Tables and views that were created or altered, by OID.
        changes: All objects created, altered or dropped, by display name. None in the earliest results.
        lost: Existing data that `down` does not restore.
        different: Differences outside the schema that remain after `down`.
        overwritten: Data that may have changed and was not compared.
        own: Read from stored results, and never set.
    """

    name: str
    touched: dict[int, Touched]
    changes: dict[str, SchemaChange] | None = None
    lost: list[str] = Field(default_factory=list)
    different: list[str] = Field(default_factory=list)
    overwritten: list[str] = Field(default_factory=list)
    own: MigrationWrites | None = None


class Trial(FrozenModel):
    """What the undo must know about the trial of `up` and `down`. Tables and sequences are keyed by name.

    Attributes:
        ran_down: False if PostgreSQL could not run `down` in the transaction of `up`.
        is_no_op: Whether `up` changed nothing.
        tables: The OIDs of the affected tables after `up`.
        claimed_rows: The rows that `down` changed, in a form that other markers can be compared with.
        down_objects: The definition hashes of the objects that `down` changed, from before it ran.
        checksums_before: The affected tables before `up`.
        checksums_after: The affected tables after `up`.
        column_order: The columns of the affected tables before `up`.
        removed: The data that `down` deleted or overwrote, and the values that `up` wrote over lost ones.
        restored: The data that `down` wrote.
        initial_values: For each added column, the hashes of the values that it has until a client writes to it.
        unchecked: The tables that were approved without comparison, and how many rows `down` deleted from each.
        sequences: The next values of the affected sequences after `up`.
        harmless: Differences that make the undo `equivalent`.
        system: The identity of the database. Like the following fields, an old marker does not record it.
        applied_at: The server's time in microseconds.
        settings: The session settings that `down` ran with.
        max_rows: The limit on scanned rows that the trial had.
        created: The OID and column number of each object that `up` created. None if they were not recorded.
        restored_sample: A listed part of each footprint in `restored`, if one of those is too large to list.
        manual_undo: Set once an earlier step's undo has found this migration reverted, because that undo then changes
            the objects that showed it.
    """

    ran_down: bool
    is_no_op: bool
    tables: list[int]
    claimed_rows: RowClaims
    down_objects: dict[str, str | None]
    checksums_before: dict[str, str]
    checksums_after: dict[str, str]
    column_order: dict[str, list[str]]
    removed: Footprints
    restored: Footprints
    initial_values: dict[str, dict[str, list[int]]]
    unchecked: dict[str, int]
    sequences: dict[str, int]
    harmless: list[str]
    system: str | None = None
    applied_at: int | None = None
    settings: dict[str, str] = Field(default_factory=dict[str, str])
    max_rows: int = 0
    created: list[tuple[int, int]] | None = None
    restored_sample: Footprints = Field(default_factory=Footprints)
    manual_undo: Restoration | None = None


class MigrationMarker(Migration):
    """What is committed with a migration. `_undo_old_migration.py` undoes one whose marker has no `trial`."""

    trial: Trial | None = None

    @property
    def objects(self) -> set[str]:
        """The names of the schema objects that either script changes."""
        return {*(self.changes or ()), *(self.trial.down_objects if self.trial else ())}

    def to_result(self) -> Migration:
        """Return the step's result, which does not include the trial."""
        return Migration(**{name: getattr(self, name) for name in Migration.model_fields})
