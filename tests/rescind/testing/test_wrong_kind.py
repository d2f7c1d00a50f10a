"""The fault test fails a step whose kind of write or whose lookup is wrong, and names what fits."""

import re
import uuid
from collections import defaultdict
from datetime import timedelta
from typing import Any

import pytest
from temporalio import activity, workflow

from rescind import Create, CreateNamed, GetOrCreate, Increment, Saga, idempotency_key, undoable
from rescind.testing import Fault, RunVerdict
from tests.rescind.adapters.steps.conftest import isolated_declarations  # noqa: F401  (an autouse fixture)

RECORDS: defaultdict[str, dict[str, str]] = defaultdict(dict)
"""Each customer's records, by ID."""


async def add(customer: str) -> str:
    RECORDS[customer][idempotency_key()] = "paid"
    return idempotency_key()


async def ensure(customer: str) -> str:
    return next(iter(RECORDS[customer]), None) or await add(customer)


async def remove(customer: str, record: str) -> None:
    RECORDS[customer].pop(record, None)


async def find_newest(customer: str) -> str | None:
    return next(reversed(RECORDS[customer]), None)


async def find_any(customer: str) -> str | None:
    return next(iter(RECORDS[customer]), None)


@workflow.defn(sandboxed=False)
class WriteOnce:
    """Commits one step."""

    @workflow.run
    async def run(self, customer: str) -> None:
        async with Saga() as saga:
            await workflow.execute_activity("write", customer, start_to_close_timeout=timedelta(minutes=2))
            await saga.commit()


@pytest.fixture
def check(check_rescind_saga):
    def run(do: Any, writes: Any, **options: Any):
        async def write(customer: str) -> str:
            return await do(customer)

        async def unwrite(customer: str, record: str) -> None:
            await remove(customer, record)

        activities = [activity.defn(write), activity.defn(unwrite)]
        defaults = {"idempotent": True, "undoes_remainder": True, "max_provider_delay": timedelta(0)}
        undoable(write, undo=unwrite, writes=writes, **defaults | options)
        return check_rescind_saga(
            WriteOnce,
            lambda: uuid.uuid4().hex,
            lambda customer: len(RECORDS[customer]),
            activities=activities,
            faults=[Fault.REPEATED, Fault.REGRETTED],
        )

    return run


NAME = "records/{customer}"


@pytest.mark.parametrize(
    ("do", "writes", "verdict", "fitting"),
    [
        (ensure, Create(), RunVerdict.LOST_WORK, "GetOrCreate"),
        (ensure, Increment(), RunVerdict.LOST_WORK, "Overwrite"),
        (add, GetOrCreate(NAME, lookup=find_any), RunVerdict.LOST_WORK, "Create"),
        (add, CreateNamed(NAME, lookup=find_any), RunVerdict.WRONG_RESULT, "Create"),
    ],
    ids=["shared record", "no counter", "own record", "any record of the customer"],
)
async def test_wrong_declaration_fails_and_is_told_the_kind_that_fits(check, do, writes, verdict, fitting):
    report = await check(do, writes)
    [point] = report.wrong
    assert point.found is verdict
    assert f"writes={fitting}(" in point.advice
    assert f"writes={type(writes).__name__}(" not in point.advice
    assert not re.search("effect_id|lookup_by_key|detect_conflicts|creates=", point.advice)


@pytest.mark.parametrize(
    ("do", "writes"),
    [(ensure, GetOrCreate(NAME, lookup=find_any)), (add, CreateNamed(NAME, lookup=find_newest))],
    ids=["shared record", "newest record of a provider without keys"],
)
async def test_fitting_kind_passes(check, do, writes):
    (await check(do, writes)).require()
