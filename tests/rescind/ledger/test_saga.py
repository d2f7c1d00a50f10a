"""Rules that depend on the form of IDs and positions, which the scripts in `rules/` do not vary."""

import re
import uuid
from collections.abc import Callable
from datetime import timedelta

import pytest

from rescind._core.ledger._results import EffectAddress, Sealed
from rescind._core.protocol._keys import seal_digest
from rescind.ledger import IllegalTransition, Ledger, LedgerBehind
from tests.rescind.ledger.contenders import Contender, create_contenders, describe
from tests.rescind.ledger.steps import applied, begin, begin_admitted_attempt, stuck, undone
from tests.support.forked import ROOT

At = Callable[..., EffectAddress]


def of(saga: str, name: str = "a") -> EffectAddress:
    """The address of an effect in a saga of this id."""
    return EffectAddress(saga, 0, f"{saga}/{name}", (1,))


async def test_key_of_another_saga(ledger: Ledger, address: At) -> None:
    """A key belongs to one saga for ever; another saga's use of it is an error."""
    at = address()
    await begin_admitted_attempt(ledger, at)
    with pytest.raises(IllegalTransition, match="belongs to saga"):
        await begin(ledger, EffectAddress(at.saga + "x", 0, at.key, (1,)))


async def test_seal_digest_agrees_with_the_ledger_beyond_ascii(ledger: Ledger, address: At) -> None:
    steps = [address(name) for name in "üaZ"]
    for at in steps:
        await applied(ledger, at)
    assert await ledger.seal(steps[0].saga, 0, seal_digest(at.key for at in steps)) == Sealed()


async def test_nested_positions_are_undone_newest_first(ledger: Ledger, address: At) -> None:
    places, saga = [(10,), (2, 2, 1), (2, 1), (1,)], address().saga
    for place in reversed(places):
        await applied(ledger, address(str(place), *place))
    assert [row.seq for row in await ledger.part(saga, 0, (2,))] == places[1:3]
    assert [row.seq for row in await ledger.part(saga, 0, (2,), limit=1)] == places[1:2]
    assert [row.seq for row in await ledger.part(saga, 0, (2,), below=(2, 2, 1))] == places[2:3]
    assert [row.seq for row in (await ledger.outline(saga, limit=2, below=(10,))).effects] == places[2:0:-1]
    assert [row.seq for row in await ledger.unwind(saga, 0)] == places


async def test_outline_selects_a_step_with_its_child_saga(ledger: Ledger, address: At) -> None:
    names = ("child#1", "child#1/a", "child#1-b", "child#12")
    keys = [address(name).key for name in names]
    for name in names:
        await applied(ledger, address(name))
    for only, expected in (({"under": keys[0]}, keys[:2]), ({"keys": keys[3:]}, keys[3:])):
        assert [row.key for row in (await ledger.outline(address().saga, **only)).effects] == expected


@pytest.mark.parametrize("saga_id", ["order/run~key-{}", "order/{}/run", "order{}/run"])
async def test_other_keys_and_workflow_ids_are_no_predecessors(ledger: Ledger, saga_id: str) -> None:
    sagas = create_contenders(ledger, 2, saga_id)
    for saga in (*sagas, Contender(ledger, f"{sagas[0].id.partition('/')[0]}/order/run")):
        assert describe(await saga.begin("")) is None


async def test_sweep_lists_only_unfinished_sagas_of_own_namespace(ledger: Ledger) -> None:
    """It sees its own namespace's unfinished sagas with their owner."""
    unfinished, other = EffectAddress("ns1/w/r", 0, "ns1k", (1,)), EffectAddress("ns10/w/r", 0, "ns10k", (1,))
    finished = EffectAddress("ns1/v/r", 0, "ns1v", (1,))
    await applied(ledger, unfinished)
    await applied(ledger, other)
    await undone(ledger, finished)
    swept = await ledger.sweep("ns1")
    assert [(each.saga, each.owner, each.standing) for each in swept] == [("ns1/w/r", "run-1", 1)]
    assert [each.id for each in await ledger.sagas("ns1/")] == ["ns1/v/r", "ns1/w/r"]


async def test_sagas_of_a_workflow_whose_id_begins_many_others(ledger: Ledger) -> None:
    """It is found before them, however new they are: `customer` is not lost behind `customer/order-2`."""
    for saga in ("ns2/customer/r", "ns2/customer/order-1/r", "ns2/customer/order-2/r"):
        await applied(ledger, EffectAddress(saga, 0, f"{saga}/a", (1,)))
    for found in (await ledger.sagas("ns2/customer/", 1), await ledger.sagas_of("customer", 1)):
        assert [each.id for each in found] == ["ns2/customer/r"]


async def test_pages_of_the_sweep(ledger: Ledger) -> None:
    """Each page goes on after the last one's last saga, and all together have every saga once, and no other."""
    space = f"ns-{uuid.uuid4()}"
    names = [f"{space}/w{number}/r" for number in range(5)]
    for name in names:
        await applied(ledger, of(name))
    await stuck(ledger, of(names[3], "b"))
    await undone(ledger, of(f"{space}/w9/r"))
    await applied(ledger, of(f"{space}0/w/r"))
    seen: list[str] = []
    while page := await ledger.sweep(space, 2, after=seen[-1] if seen else ""):
        assert len(page) <= 2
        seen += [each.saga for each in page]
    assert seen == names
    fourth = (await ledger.sweep(space, 1, after=names[2]))[0]
    assert (fourth.standing, fourth.undoable, fourth.needs_person) == (2, 1, 1)


async def test_namespace_at_which_no_sweeper_looks(ledger: Ledger) -> None:
    """It is found by every other one while it has unfinished sagas, and no more once its own sweeper looks."""
    lonely, hour = f"lonely-{uuid.uuid4()}", timedelta(hours=1)
    at = of(f"{lonely}/workflow/run")
    assert lonely not in await ledger.unattended("namespace", hour)
    await stuck(ledger, at)
    assert lonely in await ledger.unattended("namespace", hour)
    assert lonely not in await ledger.unattended(lonely, hour)
    await ledger.compare(lonely, None, is_look=True)
    assert lonely not in await ledger.unattended("namespace", hour)
    assert lonely in await ledger.unattended("namespace", timedelta(0))


async def test_ledger_that_is_behind_pauses_one_namespace_and_names_the_remedy(
    ledger: Ledger, address: At
) -> None:
    with pytest.raises(LedgerBehind, match="rescind restored") as caught:
        await ledger.compare("older", 7, is_look=True)
    (page,) = re.findall(r"docs/\S+\.md", str(caught.value))
    assert (ROOT / page).is_file()
    await begin_admitted_attempt(ledger, address())
    await ledger.force_repair("older", timedelta(0), "anna")
    assert await ledger.finish_repair("older", (await ledger.watch_timeline("older")).timeline, "anna")
