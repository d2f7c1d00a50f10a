"""The judge rejects each kind of wrong run, and accepts the nearest right one."""

import pytest

from tests.system.providers import fakes
from tests.system.providers.cells import FAULTS, Cell, draw_sample, list_cells
from tests.system.providers.declarations import DECLARATIONS, Declaration
from tests.system.providers.judge import Claim, Harm, Kind, find_harms, find_violations

UNDONE = Claim()
COMMITTED = Claim(is_committed=True)
ESCALATED = Claim(is_escalated=True)
UNVERIFIED = Claim(is_unverified=True)


async def _judge(cell: Cell, events: str, own: Claim) -> set[Kind]:
    """Play the own saga's requests, and the write of a neighbour that commits."""
    provider = cell.declared.provider()
    for event in events.split():
        match event:
            case "write":
                await provider.write("own", None)
            case "half":
                provider.store("own", None, 2)
            case "undo":
                await provider.undo("own", None)
            case "lost":
                provider.mishaps["undo"].append("lost response")
                with pytest.raises(ConnectionResetError):
                    await provider.undo("own", None)
            case "neighbour":
                await provider.write("neighbour", None)
            case _:
                provider.account = event
    return find_violations(
        cell, provider, {"own": own} | ({"neighbour": COMMITTED} if "neighbour" in events else {})
    )


@pytest.mark.parametrize(
    ("provider", "events", "own", "kind"),
    [
        (fakes.NoKeys, "write undo", UNDONE, None),
        (fakes.NoKeys, "write", UNDONE, Kind.LEFT_BEHIND),
        (fakes.NoKeys, "write", UNVERIFIED, None),
        (fakes.NoKeys, "write", ESCALATED, None),
        (fakes.NoKeys, "write", COMMITTED, None),
        (fakes.NoKeys, "write write", COMMITTED, Kind.DUPLICATE),
        (fakes.NoKeys, "write write", ESCALATED, Kind.DUPLICATE),
        (fakes.NoKeys, "neighbour", COMMITTED, Kind.MISSING),
        (fakes.NoKeys, "write undo", COMMITTED, Kind.MISSING),
        (fakes.NoKeys, "write lost", UNVERIFIED, Kind.DROPPED_UNDO),
        (fakes.NoKeys, "write lost", Claim(unrepeated_alerts=1), None),
        (fakes.NoKeys, "write lost", Claim(unrepeated_alerts=2), Kind.WRONG_ALERT),
        (fakes.GetOrCreate, "write lost undo", UNDONE, None),
        (fakes.GetOrCreate, "write lost undo", Claim(unrepeated_alerts=1), Kind.WRONG_ALERT),
        (fakes.Tally, "write undo undo", UNDONE, Kind.DUPLICATE),
        (fakes.Tally, "neighbour write undo", UNDONE, None),
        (fakes.Tally, "neighbour write undo undo", UNDONE, Kind.LOST_WORK),
        (fakes.GetOrCreate, "write neighbour", UNDONE, None),
        (fakes.GetOrCreate, "neighbour write", COMMITTED, None),
        (fakes.GetOrCreate, "write neighbour undo", UNDONE, Kind.LOST_WORK),
        (fakes.GetOrCreate, "write undo neighbour", UNDONE, None),
        (fakes.SeveralWrites, "half", COMMITTED, Kind.MISSING),
        (fakes.SeveralWrites, "half write", COMMITTED, None),
        (fakes.SeveralWrites, "half", UNDONE, Kind.LEFT_BEHIND),
        (fakes.OtherAccount, "write second", UNDONE, Kind.LEFT_BEHIND),
    ],
)
async def test_harm_that_no_report_admits_is_a_violation(
    provider: type[fakes.Provider], events: str, own: Claim, kind: Kind | None
) -> None:
    cell = Cell(Declaration(provider, ("bare",)), "during", "healthy", "failure")
    assert await _judge(cell, events, own) == {kind} - {None}


@pytest.mark.parametrize(
    ("provider", "neighbour", "events", "own", "kinds"),
    [
        (fakes.NoKeys, "alone", "write write", COMMITTED, {Kind.DUPLICATE}),
        (fakes.NoKeys, "alone", "write", UNVERIFIED, {Kind.LEFT_BEHIND}),
        (fakes.NoKeys, "alone", "write undo", ESCALATED, {Kind.NEEDLESS_ESCALATION}),
        (fakes.NoKeys, "during", "write neighbour", ESCALATED, {Kind.LEFT_BEHIND, Kind.NEEDLESS_ESCALATION}),
        (fakes.GetOrCreate, "during", "write neighbour", ESCALATED, set()),
        (fakes.GetOrCreate, "during", "write neighbour undo", ESCALATED, {Kind.LOST_WORK}),
        (fakes.GetOrCreate, "before", "neighbour write", ESCALATED, {Kind.NEEDLESS_ESCALATION}),
        (fakes.OtherAccount, "alone", "write second", ESCALATED, set()),
        (fakes.OtherAccount, "alone", "write second", UNVERIFIED, {Kind.LEFT_BEHIND}),
    ],
)
async def test_recommended_declaration_with_admitted_harm_or_needless_escalation_is_a_violation(
    provider: type[fakes.Provider], neighbour, events: str, own: Claim, kinds: set[Kind]
) -> None:
    cell = Cell(Declaration(provider, ("by_key",), is_recommended=True), neighbour, "healthy", "failure")
    assert await _judge(cell, events, own) == kinds


@pytest.mark.parametrize(("fault", "kinds"), [("lost_request", {Kind.NEEDLESS_FAILURE}), ("declined", set())])
async def test_saga_that_fails_on_a_transient_fault_is_a_violation(fault: str, kinds: set[Kind]) -> None:
    cell = Cell(Declaration(fakes.Keys, ("by_key",), is_recommended=True), "alone", fault, "commit")
    assert await _judge(cell, "", UNDONE) == kinds


@pytest.mark.parametrize(
    ("word", "fault", "is_needed"),
    [
        ("result", "lost_response", True),
        ("result", "declined", False),
        ("by_arguments", "lost_response", False),
        ("by_arguments", "broken_halfway", True),
        ("by_key", "broken_halfway", False),
    ],
)
async def test_unknown_outcome_needs_an_operator_only_if_no_lookup_can_settle_it(
    word: str, fault: str, is_needed: bool
) -> None:
    cell = Cell(Declaration(fakes.Setter, (word,), is_recommended=True), "alone", fault, "failure")
    assert await _judge(cell, "", ESCALATED) == (set() if is_needed else {Kind.NEEDLESS_ESCALATION})


@pytest.mark.parametrize(
    ("fault", "events", "alerts", "kinds"),
    [
        ("always_failed_halfway", "half", 1, set()),
        ("always_failed_halfway", "half", 0, {Kind.MISSING, Kind.DROPPED_ERROR}),
        ("always_failed_halfway", "half", 2, {Kind.WRONG_ALERT}),
        ("always_reset_halfway", "half", 1, set()),
        ("always_reset_halfway", "half", 0, {Kind.MISSING, Kind.DROPPED_ERROR}),
        ("reset_halfway", "half", 1, {Kind.WRONG_ALERT}),
        ("failed_halfway", "half write", 0, set()),
        ("failed_halfway", "half write", 1, {Kind.WRONG_ALERT}),
    ],
)
async def test_commit_in_spite_of_an_error_has_one_alert(
    fault: str, events: str, alerts: int, kinds: set[Kind]
) -> None:
    cell = Cell(Declaration(fakes.SeveralWrites, ("by_arguments",)), "alone", fault, "commit")
    assert await _judge(cell, events, Claim(is_committed=True, overruled_alerts=alerts)) == kinds


def test_every_provider_has_a_bare_and_a_recommended_declaration() -> None:
    bare = {each.provider for each in DECLARATIONS if "bare" in each}
    assert len(bare) == 13
    assert {each.provider for each in DECLARATIONS if each.is_recommended} == bare


def test_sample_has_every_declaration_neighbour_and_fault() -> None:
    sample = draw_sample(1)
    assert {cell.declared for cell in sample} == {*DECLARATIONS}
    assert {cell.neighbour for cell in sample} == {cell.neighbour for cell in list_cells()}
    assert {cell.fault_name for cell in sample} == {*FAULTS}


def test_commit_on_a_pending_effect_is_a_missing_effect() -> None:
    provider, claims = fakes.ConfirmsLater(), {"own": Claim(is_committed=True)}
    provider.store("own", "key", 1)
    assert find_harms(provider, claims) == set()
    provider.entries[0].is_pending = True
    assert find_harms(provider, claims) == {Harm(Kind.MISSING, "own")}
