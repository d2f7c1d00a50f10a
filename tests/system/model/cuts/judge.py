"""Compares a repaired ledger with the lost one.

A difference is harmful if it could repeat an undo or a call, overrule a decision, lose a hold, a commit or a pivot, or
hide an open step. One that only costs another lookup or question is not.
"""

from collections.abc import Collection, Iterator, Sequence
from dataclasses import dataclass, field
from typing import Any, NamedTuple

import psycopg

from rescind._core.temporal_reads._history_call import HistoryCall, Role
from tests.support.exemptions import Exemption
from tests.system.model.cuts.books import Books, compare_entries
from tests.system.model.cuts.moments import get_key
from tests.system.model.cuts.recording import Entry

_STEPS = """
select key, saga, case
        when current_hold(e) is not null then 'held'
        when is_unrepeated(e) then 'unrepeated'
        when is_disputed(e) then 'disputed'
        when e.state in ('stuck', 'in_doubt') and awaits_decision(e) then 'reopened'
        when has_residue(e) then 'waived'
        when e.state = 'absent' and facts ? 'is_declared_absent' then 'declared absent'
        when e.state = 'intended' and unproven = '{}' then 'absent'
        when is_no_op(e) or (e.state = 'undone' and not changed) then 'no-op'
        when e.state = 'applied' and is_failed(e) and goes_forward(s) then 'failed'
        when e.state = 'stuck' and (find_change(e, 'state')).body ->> 'outcome' in ('conflict', 'final') then 'refused'
        else e.state end,
    e.state in ('undoing', 'stuck') or key = any (s.part) or is_undo_requested(e) or s.state in ('unwinding', 'closed'),
    coalesce(facts ?| '{undo,unknown_undo}', false) or isfinite(undo_landing),
    coalesce(facts ? 'is_confirmed', false),
    e.state in ('stuck', 'in_doubt') and awaits_decision(e),
    exists (select from gate where gate.key = e.key and gate.state = 'rejected'),
    case when may_be_applied(e) then (find_conflict(e)).other_saga end,
    to_jsonb(e)
from effect as e join saga as s on s.id = e.saga
"""
_SAGAS = """
select id, case when goes_forward(s) then 'forward' else replace(state, 'closed', 'unwinding') end, epoch,
    (standing_pivot(s)).key, array(select path from resource_lock where saga = id and state in ('held', 'quarantined'))
from saga as s
"""

_WITHOUT_EFFECT = ("missing", "absent", "declared absent", "no-op")
_CLOSED = (*_WITHOUT_EFFECT, "undone", "resolved", "waived")
_DECIDED = ("resolved", "waived", "disputed", "reopened")
_WITH_OPERATOR = ("held", "reopened", "refused", "in_doubt", "unrepeated")
_CALL_HARMS = ("call forgotten", "pivot lost")
_UNDO_HARMS = ("undo forgotten", "undo attempt forgotten", "refused undo is retried")
_HARMS_BY_EVENT = {
    "begin": _CALL_HARMS,
    "finish": (*_CALL_HARMS, "open step hidden"),
    "undo_begin": _UNDO_HARMS,
    "undo_finish": _UNDO_HARMS,
}


@dataclass(frozen=True)
class StepState:
    """What decides the next move of the engine and of an operator. `status` is the state, or a special case of it."""

    key: str = ""
    saga: str = ""
    status: str = "missing"
    is_due: bool = False
    may_be_undone: bool = False
    is_confirmed: bool = False
    awaits_decision: bool = False
    is_rejected: bool = False
    conflict: str | None = None
    row: dict[str, Any] = field(default_factory=dict[str, Any])


class SagaState(NamedTuple):
    """A saga's direction, owner and locks."""

    status: str = "open"
    epoch: int = 0
    pivot: str | None = None
    locks: Sequence[str] = ()


class View(NamedTuple):
    """All steps by key, and all sagas by ID."""

    steps: dict[str, StepState]
    sagas: dict[str, SagaState]


class Finding(NamedTuple):
    """A harm to a step or a saga. With a `limit`, it is excused."""

    harm: str
    subject: str
    limit: Exemption | None = None


def read_view(database: psycopg.Connection[Any]) -> View:
    """Read the whole ledger."""
    steps = {row[0]: StepState(*row) for row in database.execute(_STEPS)}
    return View(steps, {row[0]: SagaState(*row[1:]) for row in database.execute(_SAGAS)})


def find_changed_steps(before: View, after: View, harm: str) -> Iterator[Finding]:
    """Name the columns that differ in each step."""
    for key, step in after.steps.items():
        old = before.steps.get(key, StepState()).row
        if changed := [column for column, value in step.row.items() if old.get(column) != value]:
            yield Finding(f"{harm}: {', '.join(changed) if old else 'new row'}", key)


def judge_step(true: StepState, found: StepState, unfinished: Role | None) -> str | None:
    """Return the harm to one step. An `unfinished` last call may or may not have been made."""
    is_guarded = found.may_be_undone or found.status in _WITH_OPERATOR
    is_open, is_repeatable = true.status not in _CLOSED, found.status not in (*_CLOSED, "unrepeated")
    harms = {
        "hold lost": true.status == "held" != found.status,
        "decision lost": (true.status in _DECIDED and found.status != true.status)
        or (true.status == "declared absent" and found.status not in _WITHOUT_EFFECT)
        or (true.is_confirmed and is_open and not found.is_confirmed)
        or (true.is_rejected and not found.is_rejected),
        "call forgotten": true.status not in _WITHOUT_EFFECT and found.status in _WITHOUT_EFFECT,
        "open step hidden": is_open
        and found.status in (*_CLOSED, "disputed")
        and found.status != true.status,
        "undo forgotten": true.status in ("undone", "unrepeated")
        and is_repeatable
        and not (unfinished is Role.UNDO and is_guarded),
        "undo attempt forgotten": is_open and true.may_be_undone and not is_guarded,
        "refused undo is retried": true.status == "refused"
        and found.status not in _WITH_OPERATOR
        and unfinished is not Role.UNDO,
        "effect invented": true.status in _WITHOUT_EFFECT
        and found.status in ("applied", "undoing", "stuck")
        and not unfinished,
        "outcome reversed": {true.status, found.status} == {"applied", "failed"} and not unfinished,
    }
    return next((harm for harm, is_done in harms.items() if is_done), None)


@dataclass(frozen=True)
class Comparison:
    """The ledger that was lost and the repaired one, with the journal entries that the repair did not have."""

    true: View
    found: View
    activities: Sequence[HistoryCall]
    lost: Sequence[Entry]
    handed_over: Collection[str]

    def list_findings(self) -> Iterator[Finding]:
        """Judge each step that no operator was given, and each saga."""
        for key in self.true.steps | self.found.steps:
            true, found = (view.steps.get(key, StepState()) for view in (self.true, self.found))
            if key in self.handed_over and found.awaits_decision:
                continue
            unfinished = self._find_unfinished(key)
            if harm := judge_step(true, found, unfinished) or self._judge_request(true, found, unfinished):
                cause = "call forgotten" if harm == "decision lost" and found.status == "missing" else harm
                yield Finding(
                    f"{harm}: {true.status} -> {found.status}", key, self._find_step_limit(key, cause)
                )
            elif true.conflict and not found.conflict and found.status not in (*_CLOSED, *_WITH_OPERATOR):
                limit = self._find_detection_limit(key) or self._find_isolation_limit(
                    true.saga, true.conflict
                )
                yield Finding("conflict lost", key, limit)
        for saga, true in self.true.sagas.items():
            found = self.found.sagas.get(saga, SagaState())
            if harm := self._judge_saga(saga, true, found):
                limit = self._find_step_limit(true.pivot, harm) if true.pivot and not found.pivot else None
                yield Finding(f"{harm}: {true.status} -> {found.status}", saga, limit)
            elif {*true.locks} - {*found.locks}:
                yield Finding(f"lock lost: {true.status}", saga, self._find_isolation_limit(saga))

    def compare_books(self, true: Books, found: Books) -> Iterator[Finding]:
        """Judge the rollback of the steps that both ledgers have as applied. `list_findings` judges the others."""
        for key in true.keys() & found.keys():
            other = true[key].get("conflict")
            limit = other and (
                self._find_detection_limit(key)
                or self._find_isolation_limit(self.true.steps[key].saga, other)
            )
            yield from (Finding(harm, key, limit) for harm in compare_entries(true[key], found[key]))

    def _judge_request(self, true: StepState, found: StepState, unfinished: Role | None) -> str | None:
        """In a committed saga, only a request makes a step due."""
        if self.true.sagas.get(true.saga, SagaState()).status not in ("sealed", "committed"):
            return None
        if true.is_due and true.status not in _CLOSED and found.status == "applied" and not found.is_due:
            return "requested undo lost"
        is_kept = true.status == "applied" and not true.is_due and unfinished is not Role.UNDO
        return "committed step is undone" if is_kept and found.is_due else None

    def _judge_saga(self, saga: str, true: SagaState, found: SagaState) -> str | None:
        """The next sweep again commits a sealed saga, rolls back an open one, and closes one with nothing to undo."""
        own = [each for each in self.activities if each.has_succeeded and saga.partition("/")[2] == each.saga]
        is_final = any(each.name == "rescind.seal" and each.input_json.get("final") for each in own)
        has_new_owner = any(each.name in ("rescind.take_over", "rescind.keep_effects") for each in own)
        is_sealed, stays_sealed = (each.status in ("sealed", "committed") for each in (true, found))
        has_effects = any(
            each.saga == saga and each.status not in _WITHOUT_EFFECT for each in self.true.steps.values()
        )
        is_pivot_unsure = bool(found.pivot) and self.found.steps[found.pivot].status in (
            "intended",
            "in_doubt",
        )
        harms = {
            "commit lost": (is_sealed and not stays_sealed)
            or (is_final and true.status == "committed" != found.status),
            "pivot lost": true.status == "forward" != found.status,
            "commit invented": stays_sealed and not is_sealed,
            "rollback invented": true.status == "open" and found.status == "unwinding",
            "rollback lost": true.status == "unwinding" and found.status == "forward" and not is_pivot_unsure,
            "takeover lost": has_new_owner and true.epoch > found.epoch,
        }
        return next((harm for harm, is_done in harms.items() if is_done and has_effects), None)

    def _list_calls(self, key: str) -> list[HistoryCall]:
        """A quick step that failed has not recorded its saga, so it is recognized by its activity ID."""
        return [
            each
            for each in self.activities
            if each.role in (Role.FORWARD, Role.SETTLE, Role.UNDO)
            and (get_key(each) == key if each.saga else _has_id_of(each, key))
        ]

    def _find_unfinished(self, key: str) -> Role | None:
        """Return the role of the step's last call, if that has not ended, has timed out or was cancelled."""
        # After a reset, the ledger refuses the call of a step whose undo is unfinished. Its details name no state.
        calls = [
            each
            for each in self._list_calls(key)
            if not (each.failure and each.output_json) or each.reported_state
        ]
        last = max(calls, key=lambda each: each.scheduled_at or each.last_active, default=None)
        return last.role if last and last.ending in (None, "timed_out", "canceled") else None

    def _find_step_limit(self, key: str, harm: str) -> Exemption | None:
        """Look for a lost write that causes this harm, and was made after all of the step's activities had ended."""
        ends = [each.last_active for each in self._list_calls(key)]
        unseen = {
            entry.event
            for entry in self.lost
            if entry.body.get("key") == key and all(end < entry.at for end in ends)
            if harm in _HARMS_BY_EVENT.get(entry.event, ())
            if entry.event.endswith("begin") or "state" in entry.body["effect"]  # a retry changes no state
        }
        if unseen & {"begin", "undo_begin"} and not self._find_unfinished(key):
            return Exemption.LOST_QUICK_CALL
        return Exemption.LOST_LATE_OUTCOME if unseen & {"finish", "undo_finish"} else None

    def _find_detection_limit(self, key: str) -> Exemption | None:
        """A history shows declared conflict detection, but not the detection that a before-image turned on."""
        found = self.found.steps.get(key, StepState())
        is_lost = not found.row.get("detects_conflicts") and any(
            entry.body["effect"].get("detects_conflicts")
            for entry in self.lost
            if entry.event == "remember" and entry.body.get("key") == key
        )
        return Exemption.LOST_DETECTION if is_lost else None

    def _find_isolation_limit(self, *sagas: str) -> Exemption | None:
        """Locks and conflicts depend on what the steps of these sagas have recorded about their resources."""
        for key, true in self.true.steps.items():
            found = self.found.steps.get(key, StepState())
            is_missing = not found.row and (true.row["resources"] or true.row["fingerprint"])
            if true.saga in sagas and is_missing and (limit := self._find_step_limit(key, "call forgotten")):
                return limit
        return None


def _has_id_of(activity: HistoryCall, key: str) -> bool:
    step = activity.id_parts["step"] if activity.id_parts else ""
    return key.startswith(f"{activity.run.workflow_id}/") and key.endswith((f"/{step}", f"~{step}"))
