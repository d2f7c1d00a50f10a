"""What the ledger concludes, without locks, from other sagas on the same resource or workflow ID."""

import pytest

from rescind._core.ledger._client import StaleRead
from rescind._core.protocol._states import OperatorAction, UndoOutcome
from rescind.ledger import Ledger, UndoGo
from tests.rescind.ledger.contenders import Contender, create_contenders, describe


@pytest.mark.parametrize(
    ("later", "changed", "conflicts"),
    [
        ("s3/b", True, True),
        ("s3/b", False, True),
        ("s3/b/k", False, True),
        ("s3", True, True),
        ("s3", False, False),
        ("s3/c", True, False),
    ],
)
async def test_later_use_is_a_conflict(ledger: Ledger, later: str, changed: bool, conflicts: bool) -> None:
    a, b = create_contenders(ledger, 2)
    await a.write("s3/b")
    await b.write(later, changed=changed)
    assert await ledger.conflict_of(a.at("s3/b").key) == (b.id if conflicts else None)
    assert await a.undo("s3/b") == (("conflict", b.id) if conflicts else None)
    assert (await b.undo(later), await a.undo("s3/b")) == (None, None)


async def test_waived_write_remains_a_conflict(ledger: Ledger) -> None:
    a, b = create_contenders(ledger, 2)
    await a.write("x")
    await b.write("x")
    await b.undo("x", UndoOutcome.FINAL)
    await ledger.resolve(b.at("x"), OperatorAction.WAIVE, who="anna")
    assert await a.undo("x") == ("conflict", b.id)


async def test_step_that_began_first_may_have_read_last(ledger: Ledger) -> None:
    a, b = create_contenders(ledger, 2)
    await b.begin("x")
    await a.write("x")
    await b.finish("x", changed=False)
    assert await a.undo("x") == ("conflict", b.id)


async def test_step_does_not_read_during_a_compensation(ledger: Ledger) -> None:
    a, declared, inferred = create_contenders(ledger, 3)
    await a.write("x")
    assert isinstance(await ledger.undo_begin(a.at("x"), ttl=600, whole=True), UndoGo)
    assert describe(await declared.begin("x")) == ("in_flight", a.id)
    await inferred.begin("")
    await ledger.undo_finish(a.at("x"), 1, UndoOutcome.UNDONE)
    with pytest.raises(StaleRead):
        await ledger.remember(inferred.at(""), 1, {}, fields=["plan"], resources=["x"])
    await declared.write("x")


async def restart(saga: Contender, previous: Contender) -> tuple[str, str] | None:
    return describe(await saga.begin("", replaces=previous.id))


@pytest.mark.parametrize("ending", ["open", "sealed", "undo after commit", "partial undo", "retried"])
async def test_restart_waits_while_the_predecessor_can_be_undone(ledger: Ledger, ending: str) -> None:
    a, b = create_contenders(ledger, 2, "orders/17/run-{}")
    await a.write("x")
    if ending == "sealed":
        await a.seal()
    elif ending == "retried":
        await a.undo("x", UndoOutcome.FAILED)
        await ledger.give_up(a.at("x"), "attempts exhausted")
    elif ending != "open":
        await a.commit()
        await a.claim(*["x"] * (ending == "partial undo"))
    assert await restart(b, a) == ("predecessor_stuck" if ending == "retried" else "predecessor", a.id)
    await a.undo("x")
    assert await restart(b, a) is None


async def test_delayed_first_step_must_prove_that_it_is_current(ledger: Ledger) -> None:
    delayed, b, c = create_contenders(ledger, 3, "order/run-{}")
    await b.write("x")
    await b.commit()
    assert describe(await delayed.begin("")) == ("restarted", b.id)
    assert await restart(c, b) is None
    assert await restart(delayed, b) == ("restarted", c.id)


@pytest.mark.parametrize("saga_id", ["order/run~key-{}", "order/{}/run", "order{}/run"])
async def test_other_keys_and_workflow_ids_are_no_predecessors(ledger: Ledger, saga_id: str) -> None:
    sagas = create_contenders(ledger, 2, saga_id)
    for saga in (*sagas, Contender(ledger, f"{sagas[0].id.partition('/')[0]}/order/run")):
        assert describe(await saga.begin("")) is None


@pytest.mark.parametrize(
    ("decision", "remains"), [(OperatorAction.WAIVE, True), (OperatorAction.DONE, False)]
)
async def test_once_sees_what_remains_under_its_key(
    ledger: Ledger, decision: OperatorAction, remains: bool
) -> None:
    a, b = create_contenders(ledger, 2, "order/run@{}~key")
    await a.write("x")
    await a.undo("x", UndoOutcome.FINAL)
    assert await ledger.earlier_outcomes(f"{b.id}-2") == []
    await ledger.resolve(a.at("x"), decision, who="anna")
    assert [(found.saga, found.completed) for found in await ledger.earlier_outcomes(b.id)] == [
        (a.id, False)
    ] * remains


async def test_restart_waits_for_an_open_predecessor_with_only_a_no_op(ledger: Ledger) -> None:
    a, b = create_contenders(ledger, 2, "order/run-{}")
    await a.write("x", changed=False)
    assert await restart(b, a) == ("predecessor", a.id)


async def test_restart_does_not_wait_for_a_step_that_is_to_be_kept(ledger: Ledger) -> None:
    a, b = create_contenders(ledger, 2, "order/run-{}")
    await a.write("x", irreversible=True)
    await a.undo("x", UndoOutcome.FAILED)
    await ledger.give_up(a.at("x"), "the request keeps the effect")
    assert await restart(b, a) is None
