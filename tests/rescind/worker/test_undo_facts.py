"""Where each of the `UndoFacts` comes from. `protocol/test_undo_rules.py` has what follows from them."""

from dataclasses import replace
from datetime import UTC, datetime, timedelta

import pytest

from rescind import Absent, Applied, Restoration, Unknown
from rescind._core._timings import TIMINGS
from rescind._core.adapters._activity_context import ProvidedKey
from rescind._core.adapters._lookup import Baseline, dump_baseline
from rescind._core.adapters._step_kind import get_step_kind
from rescind._core.ledger._step_row import UndoGo
from rescind._core.protocol._evidence import Declared, Finding
from rescind._core.protocol._payloads import UndoInput, build_undo_spec
from rescind._core.protocol._step_facts import StepFacts
from rescind._core.protocol._undo_facts import AttemptFacts, LedgerFacts, LookupFacts, ToolFacts, UndoFacts
from rescind._core.worker.lookup._key_use import KeyDoubt
from rescind._core.worker.lookup._lookup import NO_SIGHTING, Sighting
from rescind._core.worker.runtime._tool_values import read_receipt, to_stored_step
from rescind._core.worker.undo._compensation import Compensation
from rescind._core.worker.undo._undo_calls import UndoCalls
from tests.rescind.worker.provider import Payment, declare

NOW, HOUR, DEFAULT_DELAY = datetime(2030, 1, 1, tzinfo=UTC), 3600, 10
EMPTY = Baseline(lookup="absent", is_keyed=False)
EARLIER = Baseline(lookup="found", digest="earlier", is_keyed=False)
NOTHING = Sighting(Finding.NOTHING, Absent())
UNCLEAR = Sighting(Finding.INCONCLUSIVE, Unknown(why="closed"))
GUESSED = {"origin": {"guessed_lookup": "checksum"}, "facts": {"is_keyless": True}}


@pytest.fixture(autouse=True)
def default_delay(monkeypatch):
    monkeypatch.setattr(TIMINGS, "default_provider_delay_seconds", DEFAULT_DELAY)


def tool(**options):
    return {"declared": {"kind": "tool", **options}}


def undoable(**options):
    return {"declared": {"kind": "undoable", **options}}


def found(payment="p1", **details):
    return {"sighting": Sighting(Finding.OWN_EFFECT, Applied(result=Payment(value=payment)), **details)}


def returned(seconds_ago):
    undo = {"effects": [], "restoration": Restoration.exact(), "was_seen": True}
    return {"facts": {"undo": undo | {"at": NOW - timedelta(seconds=seconds_ago)}}}


def collect(*, declared=None, sighting=NO_SIGHTING, origin=(), params=(), calls=(), rejection=None, **row):
    """Return the facts of a step that made the payment `p1`. `row` has the fields of the ledger's admission."""
    step = declare(**declared or {"kind": "undoable"})
    if origin is not None:
        ids = dict.fromkeys(("task_queue", "workflow_id", "run_id", "workflow_type", "activity_id"), "x")
        origin = ids | {"undo": build_undo_spec(step), "risk": step.risk} | dict(origin)
    usual = {
        "state": "undoing",
        "request": {"order": "7"},
        "before": None,
        "result": {"value": "p1"},
        "version": 1,
    }
    row |= {
        "stored_origin": origin,
        "stored_facts": row.pop("facts", None),
        "has_second_effect": row.pop("dirty", False),
    }
    admission = UndoGo(attempt=1, tool=step.name, **usual | row)
    params = UndoInput(
        saga="order/run",
        epoch=0,
        step="pay#1",
        seq=(1,),
        tool=step.name,
        **{"late_look": "wait"} | dict(params),
    )
    attempt = UndoCalls(step, None, params, 0)
    vars(attempt).update(calls, now=lambda: NOW)
    compensation = Compensation(attempt, admission, read_receipt(step, to_stored_step(params.key, admission)))
    compensation._rejection = rejection
    return compensation._collect_facts(sighting)


def read_fact(facts, name):
    """Return a field of the facts, or of the one group that has it."""
    groups = (facts, facts.tool, facts.ledger, facts.attempt, facts.lookup)
    [value] = [getattr(group, name) for group in groups if name in group.__slots__]
    return value


DECLARATIONS = {
    "a Tool": (
        tool(),
        {
            "declared": Declared(resumes_partial=True),
            "checks_itself": True,
            "is_adapted": False,
            "names_key": None,
        },
    ),
    "a Tool without a lookup": (tool(lookup=False), {"has_lookup": False, "checks_itself": False}),
    "a deduplicated Tool": (tool(lookup=False, repeat="deduplicated"), {"checks_itself": True}),
    "an activity without a lookup": (undoable(lookup=False), {"has_lookup": False, "is_adapted": False}),
    "an idempotent call says nothing of its compensation": (
        undoable(idempotent=True),
        {"declared": Declared(is_idempotent=True), "checks_itself": False, "sends_key": False},
    ),
    "undo_if_unsure": (undoable(undo_if_unsure=True), {"declared": Declared(undo_if_unsure=True)}),
    "undoes_remainder": (undoable(undoes_remainder=True), {"declared": Declared(undoes_remainder=True)}),
    "an authoritative lookup": (
        tool(authoritative_lookup=True),
        {"is_authoritative": True, "is_transactional": False},
    ),
    "effect_id": (tool(effect_id=True), {"has_effect_id": True, "states_sharing": True}),
    "a lock": (tool(acts_on=True, lock=True), {"has_effect_id": False, "states_sharing": True}),
    "only a lookup by key": (undoable(lookup_by_key=True), {"states_sharing": False}),
    "independent calls": (undoable(lookup_by_key=True, detect_conflicts=False), {"states_sharing": True}),
}

KEYS = {
    "the compensation has read its key": (
        {"calls": {"_keys": [ProvidedKey("a"), ProvidedKey("a", was_read=True)], "has_compensated": True}},
        {"sends_key": True, "names_key": False},
    ),
    "it was only offered one": ({"calls": {"_keys": [ProvidedKey("a")]}}, {"sends_key": False}),
    "an earlier call read it": ({"facts": {"unknown_undo": {"has_read_key": True}}}, {"sends_key": True}),
    "an earlier call only named it": ({"facts": {"unknown_undo": {"names_key": True}}}, {"sends_key": False}),
    "its code names the key": (undoable(undo_names_key=True), {"sends_key": True, "names_key": True}),
    "such code returned without reading it": (
        undoable(undo_names_key=True) | {"calls": {"has_compensated": True}},
        {"sends_key": False, "names_key": True},
    ),
}

TIMES = {
    "a stated delay": (
        tool(max_provider_delay=1),
        {"repeat_delay": HOUR, "undo_delay": 0, "states_delay": True, "states_verify_within": False},
    ),
    "a stated delay of zero": (tool(max_provider_delay=0), {"repeat_delay": 0, "states_delay": False}),
    "a slow undo": (
        tool(verify_within=1),
        {
            "repeat_delay": DEFAULT_DELAY,
            "undo_delay": HOUR,
            "states_delay": False,
            "states_verify_within": True,
        },
    ),
    "a restore may have lost its return": (
        tool(verify_within=1) | {"facts": {"may_have_returned": True}},
        {"repeat_delay": HOUR},
    ),
    "the provider's delay is longer still": (
        tool(verify_within=1, max_provider_delay=2) | {"facts": {"may_have_returned": True}},
        {"repeat_delay": 2 * HOUR},
    ),
    "a request was just given up": ({"unanswered_for": DEFAULT_DELAY - 1}, {"may_land": True}),
    "its delay has passed": ({"unanswered_for": DEFAULT_DELAY}, {"may_land": False}),
    "a copy of the request may arrive": ({"copy_wait": 1}, {"may_land": True}),
    "the verification has a second left": (returned(59), {"is_overdue": False}),
    "its minute has passed": (returned(60), {"is_overdue": True}),
    "verify_within extends it": (tool(verify_within=1) | returned(60), {"is_overdue": False}),
    "so does a stated delay": (tool(max_provider_delay=1) | returned(60), {"is_overdue": False}),
}

UNSAFE_RETRY = {"origin": {"may_duplicate": True}, "unproven": (1,)}

RECORDS = {
    "unanswered attempts": ({"unproven": (1, 2)}, {"extra_attempts": 2, "may_have_duplicate": False}),
    "an unsafe retry": (UNSAFE_RETRY, {"extra_attempts": 1, "may_have_duplicate": True}),
    "the only attempt was found": (
        UNSAFE_RETRY | {"found": True},
        {"extra_attempts": 0, "may_have_duplicate": False},
    ),
    "it has since reported": ({"found": True}, {"extra_attempts": 0}),
    "the duplicate is on record": (UNSAFE_RETRY | {"dirty": True}, {"may_have_duplicate": False}),
    "retries became unsafe after the call": (
        undoable(lookup=False) | {"unproven": (1,)},
        {"may_have_duplicate": False},
    ),
    "without an origin, today's retries count": (
        undoable(lookup=False) | {"unproven": (1,), "origin": None},
        {"may_have_duplicate": True, "had_lookup": True},
    ),
    "those are safe": (
        undoable(lookup=False, idempotent=True) | {"unproven": (1,), "origin": None},
        {"may_have_duplicate": False},
    ),
    "a conflict": ({"conflict": "other/run"}, {"has_conflict": True}),
    "a stale baseline": ({"is_baseline_stale": True}, {"is_baseline_stale": True, "is_unprotected": False}),
    "an unprotected effect": ({"is_unprotected": True}, {"is_baseline_stale": False, "is_unprotected": True}),
    "a recorded system": (tool(system=True) | {"origin": {"system": "eu"}}, {"is_system_unknown": False}),
    "an origin without the system": (tool(system=True), {"is_system_unknown": True}),
    "a system without an origin": (tool(system=True) | {"origin": None}, {"is_system_unknown": True}),
    "a deploy added the lookup": (
        {"origin": {"undo": build_undo_spec(declare("tool", lookup=False))}},
        {"has_lookup": True, "had_lookup": False},
    ),
    "an operator asked for a repeat": (
        {"facts": {"is_repeat_requested": True}},
        {"stored": StepFacts(is_repeat_requested=True, was_seen=True, may_be_half_undone=True)},
    ),
    "the workflow's own call": ({"params": {"arguments": []}}, {"is_explicit": True, "was_escalated": False}),
    "a retry after an escalation": (
        {"params": {"look_first": True}},
        {"is_explicit": False, "was_escalated": True},
    ),
    "the provider has declined": (tool() | {"rejection": "Expired"}, {"rejection": "Expired"}),
}

SIGHTINGS = {
    "a new effect": (
        found(before=EMPTY, now=EARLIER),
        {"attributed": Finding.OWN_EFFECT, "before": EMPTY, "now": EARLIER, "is_unchanged": False},
    ),
    "a keyless call got what existed": (
        undoable(idempotent=True, by_order=True)
        | found(before=EARLIER, now=EARLIER)
        | {"result": {"value": None}, "facts": {"is_keyless": True}},
        {"finding": Finding.OWN_EFFECT, "attributed": Finding.EARLIER_EFFECT, "is_unchanged": True},
    ),
    "a call with a key may have added to it": (
        undoable(idempotent=True, by_order=True)
        | found(before=EARLIER, now=EARLIER)
        | {"result": {"value": None}},
        {"attributed": Finding.UNCLEAR_OWNER},
    ),
    "a removed lookup's baseline counts": (
        undoable(lookup=False) | {"calls": {"before": dump_baseline(EARLIER)}},
        {"before": EARLIER, "attributed": Finding.UNCLEAR_OWNER},
    ),
    "unless it searched by key": (
        undoable(lookup=False)
        | {"calls": {"before": dump_baseline(Baseline(lookup="absent", is_keyed=True))}},
        {"before": None},
    ),
    "today's lookup needs no baseline": (
        found() | {"calls": {"before": dump_baseline(EARLIER)}},
        {"before": None},
    ),
    "the lookup cannot tell": (
        {"sighting": UNCLEAR},
        {"reason": "closed", "is_blind": False, "lacks_baseline": False},
    ),
    "it searches by a key that was not sent": (
        {"sighting": replace(UNCLEAR, key_doubt=KeyDoubt.KEYLESS)},
        {"is_blind": True, "may_be_right": False},
    ),
    "the key may have been sent": (
        {"sighting": replace(UNCLEAR, key_doubt=KeyDoubt.UNRECORDED)},
        {"is_blind": True, "may_be_right": True},
    ),
    "it finds the effect by that key": (
        found(key_doubt=KeyDoubt.UNRECORDED),
        {"is_blind": False, "may_be_right": False},
    ),
    "its value is no result": (found(mismatch="another type"), {"identity": None}),
    "the baseline was skipped on a wrong guess": (GUESSED | found(before=EMPTY), {"lacks_baseline": True}),
    "the guess was right": (GUESSED | found(), {"lacks_baseline": False}),
    "the call sent a key": (GUESSED | found(before=EMPTY) | {"facts": {}}, {"lacks_baseline": False}),
    "nothing was guessed": (GUESSED | found(before=EMPTY) | {"origin": {}}, {"lacks_baseline": False}),
    "a wrong guess is remembered": (
        {"facts": {"lacks_baseline": True}, "sighting": UNCLEAR},
        {"lacks_baseline": True},
    ),
    "it is harmless if nothing is found": (
        {"facts": {"lacks_baseline": True}, "sighting": NOTHING},
        {"lacks_baseline": False},
    ),
    "it does not hide another system": (
        {"facts": {"lacks_baseline": True}, "sighting": replace(UNCLEAR, finding=Finding.OTHER_SYSTEM)},
        {"lacks_baseline": False},
    ),
}

SITUATIONS = DECLARATIONS | KEYS | TIMES | RECORDS | SIGHTINGS


def test_activity_that_creates_and_has_a_lookup_has_no_other_fact():
    facts = collect(sighting=NOTHING)
    assert replace(facts, ledger=replace(facts.ledger, own_identity=None)) == UndoFacts(
        declared=Declared(),
        tool=ToolFacts(has_lookup=True, is_adapted=True, names_key=False, states_sharing=True),
        stored=StepFacts(),
        ledger=LedgerFacts(had_lookup=True),
        attempt=AttemptFacts(repeat_delay=DEFAULT_DELAY),
        lookup=LookupFacts(finding=Finding.NOTHING, attributed=Finding.NOTHING),
    )


@pytest.mark.parametrize(("situation", "expected"), SITUATIONS.values(), ids=SITUATIONS)
def test_facts_follow_the_declaration_the_ledger_and_the_lookup(situation, expected):
    facts = collect(**situation)
    assert {name: read_fact(facts, name) for name in expected} == expected


def test_identities_are_equal_only_if_the_lookup_finds_the_steps_payment():
    own, other = collect(**tool(), **found("p1")), collect(**tool(), **found("p2"))
    assert own.lookup.identity == own.ledger.own_identity == other.ledger.own_identity
    assert other.lookup.identity not in (None, own.lookup.identity)


def test_database_step_is_transactional(monkeypatch):
    monkeypatch.setattr(get_step_kind(declare(kind="undoable")), "is_transactional", True)
    assert collect().tool.is_transactional
