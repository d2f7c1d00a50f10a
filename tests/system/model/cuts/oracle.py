"""Loads an earlier copy of a scenario's rows into a ledger, repairs it, and judges the result."""

import random
from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from datetime import timedelta
from typing import Any, Literal, NamedTuple
from unittest.mock import AsyncMock, patch

import psycopg
from psycopg.types.json import Jsonb
from temporalio import activity
from temporalio.client import Client

from rescind import Catalogue
from rescind._core._timings import TIMINGS
from rescind._core.adapters._undoable import UNDOABLE_ACTIVITIES
from rescind._core.failover._history_scan import HistoryScan
from rescind._core.failover._ledger_rebuild import LedgerRebuilder
from rescind._core.failover._watcher import complete_effects
from rescind._core.ledger._restore_calls import ActivityAttempt
from rescind._core.temporal_reads._history_call import HistoryCall, Role
from rescind._core.worker.remote._remote_steps import build_remote_tools
from rescind._core.worker.runtime._ledger import WorkerLedger
from rescind.recovery import reconcile_restored_ledger
from tests.support.exemptions import Exemption, count_exemptions
from tests.support.postgres_cluster import DurablePostgres
from tests.system.model import provider_steps, steps
from tests.system.model.cuts.books import ROLL_BACK, is_removed, read_books
from tests.system.model.cuts.judge import Comparison, Finding, View, find_changed_steps, read_view
from tests.system.model.cuts.moments import Moment, Timeline, get_key, read_timelines
from tests.system.model.cuts.recording import TABLES, Recording

Mode = Literal["forced", "killed", "restore", "lossless"]

_LOSSY_MODES: list[Mode] = ["forced", "forced", "killed", "restore"]
_CUTS_PER_VACUUM = 20
_INSERTS = "".join(
    f"insert into {name} select (r::{name}).* from jsonb_array_elements_text($1 -> '{name}') as r "
    "on conflict do nothing;"
    for name in (*TABLES, "journal")
)
_DELETES = """
select string_agg(format('delete from %I;', tablename), '') from pg_tables
where schemaname = 'rescind' and tablename <> 'installed'
"""
_SET_UP = """
create function public.load(jsonb) returns void language plpgsql as $$ begin {} end $$;
select setval('turn', 1000000000)
"""
_REPORT_RUNNING_ATTEMPTS = """
select store_repair(e, jsonb_build_object('attempt', attempt)) from effect as e
where state = 'intended' and attempt = any (unproven) and key <> all (%s)
"""
"""What the workers do in a switchover, before the repair begins."""

_INCOMPLETE_QUEUES = (
    "select distinct origin_of(e) ->> 'task_queue' from incomplete_effect join effect as e using (key)"
)

_WATERMARKS = {
    "lossless": "insert into watermark (namespace, timeline, complete_at, has_lost_writes) "
    "values (%s, '00000000', 'epoch', false)",
    "restore": "insert into watermark (namespace, timeline, behind) values (%s, current_timeline(), 1)",
}


class Cut(NamedTuple):
    """The ledger is lost at the `moment`, and what replaces it has only `position` of the copies."""

    timeline: Timeline
    moment: Moment
    position: int
    mode: Mode


@dataclass
class Verdict:
    """The counts of a run, and for each harm its smallest cut, as its size and description."""

    counts: Counter[str] = field(default_factory=Counter[str])
    examples: dict[str, tuple[int, str]] = field(default_factory=dict[str, tuple[int, str]])


class _Killed(BaseException):
    """Like the end of a process, nothing handles it."""


class _MortalLedger(WorkerLedger):
    calls_left: float = float("inf")

    async def _call_function(self, *arguments: Any) -> Any:
        self.calls_left -= 1
        if self.calls_left < 0:
            raise _Killed
        return await super()._call_function(*arguments)


def sample_cuts(timelines: Sequence[Timeline], count: int, numbers: random.Random) -> list[Cut]:
    """Draw from all pairs of a moment and an earlier position. Each scenario has about the same chance."""
    weighted: list[tuple[float, Cut]] = []
    for timeline in timelines:
        cuts = [
            Cut(
                timeline,
                moment,
                position,
                numbers.choice(_LOSSY_MODES) if position < len(moment.copies) else "lossless",
            )
            for moment in timeline.list_moments()
            for position in moment.list_positions()
        ]
        weighted += [
            (numbers.expovariate((3 if cut.mode == "lossless" else 1) / len(cuts)), cut) for cut in cuts
        ]
    return [cut for _, cut in sorted(weighted, key=lambda pair: pair[0])[:count]]


async def compare_cuts(recording: Recording, client: Client, count: int, seed: int) -> Verdict:
    """Repair and judge a sample of cuts. The client's namespace must have no workflows."""
    cuts = sample_cuts(await read_timelines(recording), count, random.Random(seed))
    options = "-c search_path=rescind -c session_replication_role=replica -c jit=off"
    with (
        DurablePostgres("fsync=off") as server,
        psycopg.connect(server.dsn(), autocommit=True, options=options) as database,
        count_exemptions("cuts"),
    ):
        async with _MortalLedger(server.install_ledger(), connections=1, keys=recording.keys) as ledger:
            [(deletes,)] = database.execute(_DELETES).fetchall()
            database.execute(_SET_UP.format(deletes + _INSERTS).encode())
            database.execute(ROLL_BACK)
            oracle = _Oracle(database, ledger, client, recording.namespace_id, _build_catalogue())
            for number, cut in enumerate(cuts):
                if number % _CUTS_PER_VACUUM == 0:
                    database.execute(
                        "vacuum saga, effect, journal, gate, watermark, resource_use, resource_lock"
                    )
                await oracle.try_cut(cut, random.Random(f"{seed}/{number}"))
    return oracle.verdict


def _build_catalogue() -> Catalogue:
    """Return the tools of the model's workers."""
    activities = (steps.reserve, *provider_steps.ACTIVITIES)
    names = {activity._Definition.must_from_callable(each).name for each in activities}
    declared = [each.tool for name, each in UNDOABLE_ACTIVITIES.items() if name in names]
    return Catalogue(
        [
            *steps.TOOLS.values(),
            *declared,
            *(each for each in build_remote_tools() if each.name == "remote.book"),
        ]
    )


@dataclass
class _Oracle:
    database: psycopg.Connection[Any]
    ledger: _MortalLedger
    client: Client
    namespace_id: str
    catalogue: Catalogue
    verdict: Verdict = field(default_factory=Verdict)

    async def try_cut(self, cut: Cut, numbers: random.Random) -> None:
        timeline, moment, position, mode = cut
        scanned, activities = await timeline.scan(moment.at)
        self._load(cut, len(moment.copies))
        true = read_view(self.database)
        true_books = {} if mode == "lossless" else await read_books(self.database, self.ledger)
        self._load(cut, position)
        if mode in _WATERMARKS:
            self.database.execute(_WATERMARKS[mode].encode(), [self.namespace_id])
        else:
            await self.ledger.force_repair(self.namespace_id, timedelta(days=7), "anna")
        if mode == "lossless":
            ended = [get_key(item) for item in scanned if item.role is Role.FORWARD and item.has_succeeded]
            self.database.execute(_REPORT_RUNNING_ATTEMPTS, [ended])
            await self.ledger.report_attempts(_list_refused_attempts(self.namespace_id, scanned, moment))
        handed_over: set[str] = set()
        if mode == "killed":
            self.ledger.calls_left = numbers.randint(1, len(scanned) + 1)
            with suppress(_Killed):
                await self._repair(scanned, mode, handed_over)
            self.verdict.counts["repairs killed"] += self.ledger.calls_left < 0
            self.ledger.calls_left = float("inf")
        await self._repair(scanned, mode, handed_over)
        for (queue,) in self.database.execute(_INCOMPLETE_QUEUES).fetchall():
            await complete_effects(self.ledger, self.namespace_id, self.catalogue, queue)
        found = read_view(self.database)
        kept = {entry.row for entry in timeline.list_entries(moment.get_state(position))}
        lost = [entry for entry in timeline.list_entries(moment.copies) if entry.row not in kept]
        comparison = Comparison(true, found, activities, lost, handed_over)
        findings = list(comparison.list_findings())
        if true_books:
            books = await read_books(self.database, self.ledger)
            findings += comparison.compare_books(true_books, books)
            self.verdict.counts["steps rolled back"] += sum(map(is_removed, books.values()))
        if mode == "lossless":
            assumed = _find_assumed_calls(timeline, activities, found) - true.steps.keys()
            findings += [
                each._replace(limit=Exemption.ASSUMED_ATTEMPT) if each.subject in assumed else each
                for each in find_changed_steps(true, found, "changed without a loss")
            ]
            findings += [Finding("handed over without a loss", key) for key in handed_over]
        else:
            await self._repair(scanned, mode, set())
            findings += find_changed_steps(found, read_view(self.database), "changed by a second repair")
        self._count(cut, activities, true, findings, handed_over)

    def _load(self, cut: Cut, position: int) -> None:
        state = cut.moment.get_state(position)
        rows = {table: [row for copy in state for row in copy.rows[table]] for table in TABLES}
        rows["journal"] = [entry.row for entry in cut.timeline.list_entries(state)]
        self.database.execute("select public.load(%s)", [Jsonb(rows)])

    async def _repair(self, activities: list[HistoryCall], mode: Mode, handed_over: set[str]) -> None:
        apply = LedgerRebuilder.apply

        async def apply_and_note(rebuilder: LedgerRebuilder, *arguments: Any, **options: Any) -> None:
            try:
                await apply(rebuilder, *arguments, **options)
            finally:
                handed_over.update(getattr(rebuilder, "handed_over", ()))

        if mode != "restore":
            await apply_and_note(LedgerRebuilder(self.ledger, self.namespace_id), activities)
            return
        with (
            patch.object(HistoryScan, "run", AsyncMock(return_value=activities)),
            patch.object(LedgerRebuilder, "apply", apply_and_note),
            patch.multiple(
                TIMINGS, failover_report_seconds=0, tool_settings_seconds=0
            ),  # there are no workers
        ):
            await reconcile_restored_ledger(self.client, self.ledger, self.namespace_id)

    def _count(
        self,
        cut: Cut,
        activities: Sequence[HistoryCall],
        true: View,
        findings: Sequence[Finding],
        handed_over: set[str],
    ) -> None:
        harms = {finding.harm: finding for finding in findings if not finding.limit}
        pending = {item.role for item in activities if not item.closed_at}
        facts = {
            "cuts": True,
            f"cuts, {cut.mode}": True,
            "cuts with a call in flight": Role.FORWARD in pending,
            "cuts with an undo in flight": Role.UNDO in pending,
            "cuts with a lock": any(saga.locks for saga in true.sagas.values()),
            "cuts with a conflict": any(step.conflict for step in true.steps.values()),
            "cuts with a step handed over": handed_over,
            "harmful cuts": harms,
            f"harmful cuts, {cut.mode}": harms,
        }
        self.verdict.counts.update(name for name, is_true in facts.items() if is_true)
        for limit in (finding.limit for finding in findings if finding.limit):
            limit.excuse(self.verdict.counts["cuts"])
        self.verdict.counts.update(f"harm: {harm}" for harm in harms)
        size = 2 * len(cut.moment.copies) - cut.position
        for harm, finding in harms.items():
            if harm not in self.verdict.examples or size < self.verdict.examples[harm][0]:
                self.verdict.examples[harm] = size, "\n".join(self._describe(cut, finding, activities))

    def _describe(self, cut: Cut, finding: Finding, activities: Sequence[HistoryCall]) -> Iterator[str]:
        timeline, moment, position, mode = cut
        yield f"== {finding.harm}, in {finding.subject!r}"
        yield f"{timeline.name}, {mode}: {position} of {len(moment.copies)} copies are left at {moment.at:%X.%f}"
        yield "The journal, in which - is lost and + is from the repair:"
        entries = timeline.list_entries(moment.copies)
        kept = {(entry.saga, entry.n) for entry in timeline.list_entries(moment.get_state(position))}
        for entry in entries:
            yield _format_entry(" " if (entry.saga, entry.n) in kept else "-", *entry[:-1])
        for row in self.database.execute("select saga, n, at, event, body from journal order by at"):
            if row[:2] not in kept:
                yield _format_entry("+", *row)
        yield "The activities:"
        for item in activities:
            start, end = (f"{time:%X.%f}" if time else "-" for time in (item.scheduled_at, item.closed_at))
            failure = item.failure.message if item.failure else ""
            yield (
                f"  {start} to {end} {item.saga[-6:]} {item.name} {item.scheduled.activity_id} "
                f"{item.input_json.get('verb', '')} x{item.attempts} {item.ending} {failure:.60} "
                f"{item.output_json!s:.160}"
            )


def _list_refused_attempts(
    namespace_id: str, activities: Sequence[HistoryCall], moment: Moment
) -> list[ActivityAttempt]:
    """Return the attempts that the ledger has refused, and that a worker still remembers. No journal has them."""
    oldest = moment.at - timedelta(seconds=TIMINGS.attempt_memory_seconds)
    return [
        ActivityAttempt(f"{namespace_id}/{item.saga}", get_key(item), item.scheduled_at, item.attempts)
        for item in activities
        if item.role is Role.FORWARD and item.scheduled_at and item.last_active > oldest
        if item.failure and item.failure.application_failure_info.type == "RefusedByLedger"
    ]


def _find_assumed_calls(timeline: Timeline, activities: Sequence[HistoryCall], found: View) -> set[str]:
    """Return the steps that have one unproven attempt, which their history can neither show nor rule out."""
    calls = [item for item in activities if item.role is Role.FORWARD]
    uncounted = set(map(get_key, calls))
    uncounted -= {get_key(item) for item in calls if not timeline.has_uncounted_attempts(item)}
    uncounted -= {get_key(item) for item in activities if item.role and item.reported_state}
    return uncounted & {
        key for key, step in found.steps.items() if (step.status, step.row["unproven"]) == ("intended", [1])
    }


def _format_entry(mark: str, saga: str, n: int, at: Any, event: str, body: dict[str, Any]) -> str:
    effect = body.get("effect") or {}
    shown = {name: body[name] for name in ("verdict", "outcome", "locked") if body.get(name)}
    shown |= {name: effect[name] for name in ("state", "unproven", "undo_try") if name in effect}
    shown |= {"facts": list(effect["facts"])} if effect.get("facts") else {}
    shown |= {
        f"saga.{name}": value
        for name, value in (body.get("saga") or {}).items()
        if name in ("state", "epoch")
    }
    return (
        f"{mark} {at:%X.%f} {saga[-6:]} {n:3} {event} {str(body.get('key') or '').rpartition('/')[2]} {shown}"
    )


def count_decisions(recording: Recording) -> Counter[str]:
    """Count what the journals show that operators and workflows really did."""
    counts = Counter[str]()
    for entry in recording.journal:
        saga, effect = entry.body.get("saga") or {}, entry.body.get("effect") or {}
        facts = effect.get("facts") or {}
        verdict = entry.body.get("verdict") if entry.event == "resolve" else None
        is_requested = entry.event == "claim" and "who" in entry.body
        events = {
            "resolve" if verdict == "done" else str(verdict): verdict,
            "forward hold": verdict == "hold" and "is_forward" in facts.get("hold", {}),
            "disputed resolve": verdict == "done" and "is_disputed" in facts,
            "unrepeated undo": entry.event == "record_facts" and "is_unrepeated" in facts,
            "keep": entry.event == "keep" and "epoch" in saga,
            "whole undo": is_requested and not saga.get("part"),
            "partial undo": is_requested and saga.get("part"),
            "own undo": entry.event == "record_facts" and "undo_requested" in facts and "undo" not in facts,
            "pivot": entry.event == "pivot",
        }
        counts.update(name for name, has_happened in events.items() if has_happened)
    return counts
