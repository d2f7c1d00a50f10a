"""What a step stores and runs: its origin is shortened without loss, and it pays only for what it declares."""

import psycopg
import pytest

from rescind._core.contract._models import Repeat
from rescind._core.ledger._origins import pack_origin
from rescind._core.ledger._requests import BeginRequest
from rescind._core.ledger._results import EffectAddress
from rescind._core.protocol._payloads import UndoSpec
from rescind._core.protocol._step_facts import StepOrigin
from rescind.ledger import Ledger

UNDO = UndoSpec(
    compensate="refund", settle="find", start_to_close=18, first_wait=0.5, longest_wait=30, queue="shop"
)
ORIGIN = StepOrigin(
    task_queue="shop",
    workflow_id="a/é",
    run_id="run",
    workflow_type="Order",
    activity_id="pay#1",
    undo=UNDO,
    risk="low",
)
UNUSUAL_UNDO = UNDO.model_copy(
    update={"queue": None, "quick": True, "sensitive": ("card",), "compensate": None}
)
UNUSUAL = {
    "workflow_id": "child",
    "run_id": "later",
    "activity_id": "7",
    "system": "eu",
    "undo": UNUSUAL_UNDO,
}


@pytest.mark.parametrize(
    ("execution", "origin", "stored"),
    [
        ("run", ORIGIN.model_dump(mode="json"), {"task_queue", "packed"}),
        ("run~key", ORIGIN.model_dump(mode="json") | {"new": 1}, {"task_queue", "packed", "new"}),
        (
            "child",
            ORIGIN.model_copy(update=UNUSUAL).model_dump(mode="json"),
            {"task_queue", "packed", *UNUSUAL},
        ),
        ("old", {"task_queue": "shop", "undo": {}}, {"task_queue", "undo"}),
    ],
)
async def test_every_reader_gets_the_origin_that_was_given(ledger: Ledger, execution, origin, stored) -> None:
    at = EffectAddress(f"origins/a/é/{execution}", 0, f"a/é/{execution}/pay#1", (1,))
    call = {"tool": "pay", "version": 1, "repeat": Repeat.NEVER, "digest": "d", "request": {}}
    await ledger.begin(at, BeginRequest(**call, ttl=30, owner="run", origin=origin))

    view = await ledger.show(at.saga)
    entry = view.journal[0].body["effect"]
    read = [
        view.effects[0].origin,
        (await ledger.fetch_step(at)).stored_origin,
        (await ledger.fence(at)).stored_origin,
        *(each.origin for each in await ledger.unwind(at.saga, 0)),
    ]
    assert read == [origin] * 4
    assert (entry["origin"], entry["saga"], pack_origin(origin, at).keys()) == (origin, at.saga, stored)
    assert (await ledger.verify(at.saga)).differences == []


STEP_SQL = """
    select rescind.begin_step('cost/a/run', 0, %(key)s, '{1}', 't', 1, 'never', 'd', '{}', 30, 'run', null,
            '{"isolation": {}}'),
        rescind.finish('cost/a/run', %(key)s, '{1}', 1, 'applied', '{}', true, false, 0, null, '{}')"""


def test_plain_step_updates_no_index_and_reads_nothing_about_locks_or_approvals(admin_dsn: str) -> None:
    with psycopg.connect(admin_dsn, autocommit=True) as connection:
        connection.execute(STEP_SQL, {"key": "a/run/first"})
    with psycopg.connect(admin_dsn) as connection:  # a new session has no statistics yet
        connection.execute(STEP_SQL, {"key": "a/run/second"})
        used = connection.execute(
            "select relname, n_tup_upd - n_tup_hot_upd from pg_stat_xact_user_tables"
            " where seq_scan + idx_scan + n_tup_ins > 0"
        )
        tables = dict(used.fetchall())
    assert (tables.keys(), tables["effect"]) == ({"saga", "effect", "journal", "watermark"}, 0)
