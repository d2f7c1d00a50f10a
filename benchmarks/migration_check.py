"""Measure the cost of a migration's data check: `python -m benchmarks.migration_check --rows 100000 1000000`.

Times the step and its undo on a table of five columns, and the same SQL without Rescind.
"""

import argparse
import asyncio
import json
import os
import resource
import sys
import time

import psycopg

from rescind import Call, Grade, Receipt
from rescind._core.worker.runtime._attempt import create_read_only_attempt, set_current_attempt
from rescind.testing import own_database
from rescind.tools.postgres._table_content import MAX_ROWS_VARIABLE
from rescind.tools.postgres.migration import Migrate, migrate, migrate_back

_MIGRATIONS = {
    "Add a column": ("ALTER TABLE client ADD label text", "ALTER TABLE client DROP label"),
    "Add and backfill a column": (
        "ALTER TABLE client ADD label text; UPDATE client SET label = name",
        "ALTER TABLE client DROP label",
    ),
    "Update every row": ("UPDATE client SET credit = credit + 1", "UPDATE client SET credit = credit - 1"),
}

_FILL_SQL = """
DROP TABLE IF EXISTS client;
CREATE TABLE client AS SELECT id, md5(id::text) AS name, id || '@example.com' AS email,
  (id / 100.0)::numeric(12, 2) AS credit, now() AS created FROM generate_series(1, {rows}) AS id;
ALTER TABLE client ADD PRIMARY KEY (id)
"""


def _time_sql(dsn: str, text: str) -> float:
    with psycopg.connect(dsn, autocommit=True) as connection:
        started = time.perf_counter()
        connection.execute(text.encode())
        return time.perf_counter() - started


async def _time_step_and_undo(up: str, down: str) -> tuple[float, float]:
    deadline = time.monotonic() + 3600
    set_current_attempt(create_read_only_attempt(deadline))
    request = Migrate(database="app", name="benchmark", up=up, down=down, restores="exact")
    call = Call[Migrate](request=request, key="benchmark", undo_key="benchmark-undo")
    started = time.perf_counter()
    result = await migrate(call)
    applied = time.perf_counter()
    restoration = await migrate_back(Receipt(call=call, result=result))
    if restoration.grade is not Grade.EXACT:
        sys.exit(f"the data was not compared and equal: {restoration}")
    return applied - started, time.perf_counter() - applied


def main() -> None:
    """Print a table of timings."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rows", type=int, nargs="+", default=[100_000, 1_000_000])
    sizes: list[int] = parser.parse_args().rows
    print("| Rows | Migration | Plain `up` and `down` | Step | Undo |\n|---:|---|---:|---:|---:|")
    with own_database() as dsn:
        os.environ.update({"RESCIND_DATABASES": json.dumps({"app": dsn}), MAX_ROWS_VARIABLE: str(max(sizes))})
        for rows in sizes:
            for name, (up, down) in _MIGRATIONS.items():
                _time_sql(dsn, _FILL_SQL.format(rows=rows))
                plain = _time_sql(dsn, f"{up}; {down}")
                _time_sql(dsn, _FILL_SQL.format(rows=rows))
                step, undo = asyncio.run(_time_step_and_undo(up, down))
                print(f"| {rows:,} | {name} | {plain:.1f} s | {step:.1f} s | {undo:.1f} s |", flush=True)
    peak = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss
    print(f"\nPeak memory: {peak // (1024**2 if sys.platform == 'darwin' else 1024)} MB")


if __name__ == "__main__":
    main()
