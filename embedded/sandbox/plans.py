"""Fault plans and the call log, stored in PostgreSQL and shared by the fake services."""

import random
from typing import LiteralString

from psycopg.types.json import Jsonb

from embedded.sandbox.faults import Fault, KeptPlan, Meeting, Plan, Row, Seen
from embedded.sandbox.storage import Storage

# The call log commits asynchronously. Only the effects of a call must be durable.
_INSERT_CALL_SQL: LiteralString = """
    insert into call (operation, key, call, fault) select %s, %s, %s, %s
    from (select set_config('synchronous_commit', 'off', true)) as quick
    returning number, exists (select from fault where not spent) as planned"""
_FINISH_CALL_SQL: LiteralString = """
    update call set status = %s, acted = %s, under_way = false
    from (select set_config('synchronous_commit', 'off', true)) as quick where number = %s"""
_SELECT_CALLS_SQL: LiteralString = """
    select number, operation, key, call, fault, status, acted, under_way, extract(epoch from at)::float as at
    from call where (%s::text is null or operation = %s or operation like %s) and (%s::text is null or key = %s)
    order by number"""


class Plans:
    """The store for fault plans and the call log. Safe to use from several processes."""

    def __init__(self, storage: Storage) -> None:
        self._storage = storage

    async def add(self, plan: Plan) -> KeptPlan:
        """Add a plan that applies to subsequent calls."""
        (row,) = await self._storage.rows(
            "insert into fault (plan) values (%s) returning *", Jsonb(plan.model_dump(mode="json"))
        )
        return _parse_plan_row(row)

    async def all(self) -> list[KeptPlan]:
        """Return all plans, oldest first, including exhausted ones."""
        return [
            _parse_plan_row(row) for row in await self._storage.rows("select * from fault order by number")
        ]

    async def remove(self, number: int | None = None) -> None:
        """Delete one plan, or all. Calls in progress keep their fault."""
        if number is None:
            await self._storage.rows("delete from fault")
        else:
            await self._storage.rows("delete from fault where number = %s", number)

    async def arrive(
        self, operation: str, key: str | None, call: str, body: bytes, told: Meeting | None = None
    ) -> tuple[int, Meeting | None]:
        """Log a call and return its number and fault. `told` overrides the plans. Call `leave` afterwards."""
        fault = told.fault if told else None
        (row,) = await self._storage.rows(_INSERT_CALL_SQL, operation, key, call, fault)
        if told or not row["planned"]:
            return row["number"], told
        injected = await self._consume_fault(operation, key, call.encode() + b"\n" + body)
        if injected:
            await self._storage.rows(
                "update call set fault = %s where number = %s", injected.fault, row["number"]
            )
        return row["number"], injected

    async def leave(self, number: int, status: int | None, *, acted: bool) -> None:
        """Record that a call has finished and can have no further effect."""
        await self._storage.rows(_FINISH_CALL_SQL, status, acted, number)

    async def calls(self, operation: str | None = None, key: str | None = None) -> list[Seen]:
        """Return the logged calls in order of arrival."""
        rows = await self._storage.rows(_SELECT_CALLS_SQL, operation, operation, f"{operation}.%", key, key)
        return [Seen.model_validate(row) for row in rows]

    async def forget(self) -> None:
        """Delete finished calls from the log."""
        await self._storage.rows("delete from call where not under_way")

    async def _consume_fault(self, operation: str, key: str | None, text: bytes) -> Meeting | None:
        """Return the fault of the oldest matching plan and count it against the plan's limit."""
        async with self._storage.transaction() as connection:
            await connection.execute("select pg_advisory_xact_lock(7264311)")
            cursor = await connection.execute("select * from fault where not spent order by number")
            for row in await cursor.fetchall():
                plan = Plan.model_validate(row["plan"])
                if not matches(plan, operation, key, text):
                    continue
                hit = _should_inject(plan, row["matched"])
                used = row["used"] + hit
                await connection.execute(
                    "update fault set matched = matched + 1, used = %s, spent = %s where number = %s",
                    (used, used == plan.calls, row["number"]),
                )
                if hit:
                    return Meeting(fault=_choose_fault(plan, row["matched"]), seconds=plan.seconds)
        return None


def matches(plan: Plan, operation: str, key: str | None, text: bytes) -> bool:
    """Return True if the plan matches the call. `text` is the request line and body."""
    operation_matches = plan.operation in ("*", operation, operation.partition(".")[0])
    key_matches = plan.key is None or plan.key == key
    return operation_matches and key_matches and (plan.contains is None or plan.contains.encode() in text)


def _should_inject(plan: Plan, matched: int) -> bool:
    sample = random.Random(f"{plan.seed} {plan.operation} {matched}").random()  # noqa: S311 - repeatable by intent
    return matched >= plan.skip and sample < plan.chance


def _choose_fault(plan: Plan, matched: int) -> Fault:
    if not plan.among:
        return plan.fault
    rng = random.Random(f"{plan.seed} {plan.operation} {matched} fault")  # noqa: S311 - as above
    return rng.choice(plan.among)


def _parse_plan_row(row: Row) -> KeptPlan:
    return KeptPlan(**row["plan"], number=row["number"], matched=row["matched"], used=row["used"])
