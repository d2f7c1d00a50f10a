"""Runs the one-line scripts in `rules/` against a real ledger.

A file in `rules/` states each rule in a sentence, followed by indented scripts that show it. A further indented line
continues a script. A script is a sequence of calls, separated by semicolons, in a namespace of its own:

    given applied; unwind; B begin b ttl=2 +lock -> go attempt=1 -ask

- A call is a method of `Script` or of `Ledger`, with its arguments. `+name` passes True and `-name` passes False.
- A call concerns step `a` of saga `A`, unless it starts with another saga or names another single-letter step. `A2` is
  a restart of `A`, `A@2` a cron run, and `A~k` a saga with a key.
- The epoch and the attempt number default to the latest. Durations are in hours, so no deadline passes by itself.
- A step's position follows its letter. `in_place_of=c` gives it that of another step, as a reset can.
- After `->` come the result's type, state, reason or value, and any of its fields. A call without them must succeed.
- `(this | that)` repeats the script for each alternative.
"""

import hashlib
import inspect
import json
import re
import uuid
from collections.abc import Callable, Iterator
from dataclasses import replace
from datetime import timedelta
from enum import EnumType
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import psycopg
import pytest

from rescind import Restoration
from rescind._core.ledger._forward_sagas import ForwardSagas
from rescind._core.ledger._operator_calls import LookupFinding
from rescind._core.ledger._recovery import Claimed
from rescind._core.ledger._report import build_report_from_ledger
from rescind._core.ledger._restore_calls import ActivityAttempt, RestoredStep
from rescind._core.ledger._results import Blocked, Busy, EffectAddress, Go, LedgerRefusal, StepIsolation, Wait
from rescind._core.ledger._step_row import UndoGo
from rescind._core.ledger._waiters import Waiter, WaitingSagas
from rescind._core.protocol._keys import seal_digest
from rescind._core.protocol._operator_input import Identity
from rescind._core.protocol._states import RecordState
from rescind.ledger import Ledger, LedgerError

HOUR = 3600
SCHEDULED = "2026-01-01T00:00:00Z"

STATES = {
    "intended": "begin",
    "empty": "begin; finish nothing",  # between two attempts, of which the first had no effect
    "absent": "begin; finish refused",
    "ruled_out": "begin ttl=0; fence; settle absent",  # the attempt has not reported
    "in_doubt": "begin ttl=0; fence; settle in_doubt",
    "found": "begin ttl=0; fence; settle applied result=1",  # the attempt has not reported
    "applied": "begin; finish applied result=1",
    "pending": 'begin ttl=0; fence; settle applied result=1 facts={"has_failed":true,"is_pending":true}',
    "no_op": "begin; finish applied -changed",
    "overtaken": "begin ttl=0; begin; finish applied result=1",  # attempt 1 has not reported
    "dirty": "given overtaken; finish applied attempt=1",
    "undoing": "given applied; undo_begin",
    "undone": "given applied; undo",
    "doubted_undo": "given overtaken; undo; finish unknown attempt=1",  # in doubt because of a late attempt
    "stuck": "given applied; undo conflict",
    "resolved": "given stuck; resolve done",
    "waived": "given stuck; resolve waive",
    "disputed": "given stuck; dispute",
    "unrepeated": "given undoing; record_fact is_unrepeated true; undo_finish undone",
    "held": "given stuck; resolve hold seconds=1",
}
"""How `given` brings a step into each state. The saga stays open."""

DEFAULTS = {
    "*": {"who": "anna", "why": "why", "ttl": 1, "seconds": 1, "late": 0, "run": "run", "digest": "seen"},
    "begin": {"tool": "tool", "version": 3, "repeat": "looked_up", "request": "asked", "owner": "run"},
    "undo_begin": {"whole": False},
    "undo_finish": {"restoration": {"grade": "exact", "detail": None}},
    "open_unwind": {"limit": 9, "expected": []},
    "report": {"body": {}},
    "claim": {"owner": "sweeper"},
    "ask": {"people": 1, "shown": {}},
    "decide": {"note": None},
    "keep": {"note": "why"},
    "cancel_out": {"restoration": Restoration.exact()},
    "record_overlapping_call": {"compensation": "refund", "repeated": Restoration.unverified("twice")},
    "record_stall": {"kind": "kind", "problem": "problem", "action": "action"},
    "browse_saga": {"limit": 9},
    "force_repair": {"since": timedelta()},
}
"""The arguments that scripts may omit, by method. Those under `*` apply wherever they are required."""

MOVE_CLOCK_SQL = """
    set local session_replication_role = replica;  -- disables the trigger that protects the journal
    update effect set landing = landing - {0}, undo_landing = undo_landing - {0},
        landings = (select jsonb_object_agg(key, value::timestamptz - {0}) from jsonb_each_text(landings)),
        facts = coalesce(jsonb_set(
            facts, array['hold', 'until'], to_jsonb((facts -> 'hold' ->> 'until')::timestamptz - {0})), facts)
    where saga {1};
    update effect
    set facts = facts || jsonb_build_object('copy_deadline', (facts ->> 'copy_deadline')::timestamptz - {0})
    where facts ? 'copy_deadline' and saga {1};
    update effect
    set facts = jsonb_set(
        facts, array['unknown_undo', 'at'], to_jsonb((facts -> 'unknown_undo' ->> 'at')::timestamptz - {0}))
    where facts ? 'unknown_undo' and saga {1};
    update effect
    set facts = jsonb_set(facts, array['lookup_outage'], (facts -> 'lookup_outage') || (
        select jsonb_object_agg(key, value::timestamptz - {0})
        from jsonb_each_text((facts -> 'lookup_outage') - 'state')))
    where facts ? 'lookup_outage' and saga {1};
    update gate set until = until - {0} where saga {1};
    update journal set at = at - {0} where saga {1};
    update saga set started = started - {0} where id {1};
    update purged_effect set completed = completed - {0} where saga {1};
    update resource_lock set since = since - {0}, until = until - {0} where saga {1};
    update lock_request set expires = expires - {0} where saga {1};
    update watermark set lease_until = lease_until - {0}, looked_at = looked_at - {0} where namespace || '/' {1}"""


def expand(script: str) -> Iterator[str]:
    """Yield the script with each combination of its alternatives."""
    if not (group := re.search(r"\(([^()]*)\)", script)):
        yield script
        return
    for choice in group[1].split("|"):
        yield from expand(script[: group.start()] + choice + script[group.end() :])


def read_rules(folder: Path) -> Iterator[Any]:
    """Yield the scripts of each rule as a test parameter, which is named after the rule's first sentence."""
    for file in sorted(folder.glob("*.txt")):
        for block in file.read_text().replace("\n        ", " ").strip().split("\n\n"):
            rule, *rows = block.split("\n    ")
            assert "\n " not in rule, f"indent each script by four spaces: {rule}"
            name = "_".join(re.findall(r"\w+", rule.partition(".")[0].lower()))
            yield pytest.param([script for row in rows for script in expand(row)], id=f"{file.stem}-{name}")


async def check_rule(new_script: Callable[[], Script], scripts: list[str]) -> None:
    """Run each of a rule's scripts in a new namespace."""
    assert scripts
    for script in scripts:
        try:
            await new_script().run(script)
        except Exception as error:
            error.add_note(f"in: {script}")
            raise


def _parse(text: str) -> Any:
    try:
        return json.loads(text)
    except ValueError:
        return text[1:-1].split(",") if text.startswith("[") else text


class Script:
    """One run of a script. `admin` and `connection` act as the ledger's owner."""

    def __init__(self, ledger: Ledger, admin: Ledger, connection: psycopg.Connection) -> None:
        self.ledger, self.admin, self.connection = ledger, admin, connection
        self.namespace = uuid.uuid4().hex
        self.name, self.step = "A", "a"
        self.latest: dict[tuple[str, str], int] = {}
        self.has_altered_rows = self.has_pivot = False

    async def run(self, script: str) -> None:
        """Check each expectation, and then that the journal accounts for every row."""
        await self._run_calls(script, "A", "a", {})
        if not self.has_altered_rows:
            assert (await self.ledger.verify(self.namespace)).differences == []

    async def _run_calls(self, script: str, name: str, step: str, extra: dict[str, Any]) -> None:
        for call in filter(str.strip, script.split(";")):
            words, expected = (part.split() for part in call.partition("->")[::2])
            self.name, self.step = words.pop(0) if words[0][0].isupper() else name, step
            verb, args, options = words.pop(0), [], {}
            for word in words:
                if re.fullmatch("[a-z]", word):
                    self.step = word
                elif word[0] in "+-":
                    options[word[1:]] = word[0] == "+"
                elif "=" in word:
                    options[word.partition("=")[0]] = _parse(word.partition("=")[2])
                else:
                    args.append(_parse(word))
            options |= extra if verb in ("begin", "given") else {}
            try:
                own = getattr(self, verb, None)
                result = await (own(*args, **options) if own else self._call(verb, *args, **options))
            except LedgerError as error:
                result = error
            has_failed = isinstance(result, LedgerError | LedgerRefusal | Blocked | Busy | Wait)
            if not all(self._matches(result, word) for word in expected) or (has_failed and not expected):
                raise AssertionError(f"`{call.strip()}` gave {result!r}")

    def _matches(self, result: Any, word: str) -> bool:
        path, is_field, value = word.lstrip("+-").partition("=")
        if not is_field and word[0] not in "+-":
            fields = [
                getattr(result, name) for name in ("state", "why", "reason", "saga") if hasattr(result, name)
            ]
            return word in (type(result).__name__.lower(), *map(self._format, (result, *fields)))
        for name in path.split("."):
            is_item = isinstance(result, list | tuple | dict)
            result = result[_parse(name)] if is_item else getattr(result, name)
        return self._format(result) == value if is_field else bool(result) == (word[0] == "+")

    def _format(self, value: Any) -> str:
        """Write a value as scripts do: a row as its step or saga, and a duration in hours."""
        if isinstance(value, list | tuple):
            names = [next((getattr(v, n) for n in ("key", "id", "saga") if hasattr(v, n)), v) for v in value]
            return f"[{','.join(map(self._format, names))}]"
        if isinstance(value, str):
            found = re.fullmatch(r"(?:\w+/)?(\w{32})([A-Z])/run([^/]*)(?:/(.+))?", value)
            return (found[4] or found[2] + found[3]) if found and found[1] == self.namespace else value
        return str(round(value / HOUR) if isinstance(value, float) else value).lower()

    def _get_id(self, name: str) -> str:
        return f"{self.namespace}/{self.namespace}{name[0]}/run{name[1:]}"

    def _get_address(self, step: str = "") -> EffectAddress:
        saga, step = self._get_id(self.name), step or self.step
        key = f"{saga.partition('/')[2]}/{'undo' if step == 'u' else step}"  # `u` is the approval of an undo
        return EffectAddress(saga, self.latest.get((saga, "claim"), 0), key, (ord(step),))

    async def _call(self, method: str, *args: Any, **options: Any) -> Any:
        """Call a method of `Ledger`, supplying what identifies the saga and the step."""
        at, parameters = self._get_address(), dict(inspect.signature(getattr(Ledger, method)).parameters)
        request_type = parameters.pop("request").annotation if "request" in parameters else None
        fields = dict(inspect.signature(request_type).parameters) if request_type else {}
        parameters |= fields
        if "at" in parameters:
            place = options.pop("in_place_of", self.step)
            at = replace(at, epoch=options.pop("epoch", at.epoch), seq=(ord(place),))
        attempt = self.latest.get((at.key, "undo_begin" if "undo" in method else "begin"), 1)
        context = {
            "at": at,
            "saga": at.saga,
            "root": at.saga,
            "epoch": at.epoch,
            "key": at.key,
            "keys": [self.step],
        }
        context |= {"attempt": attempt, "decision_id": uuid.uuid4().hex} | DEFAULTS["*"]
        required = [name for name, each in [*parameters.items()][1:] if each.default is each.empty]
        values = (
            {name: context[name] for name in required if name in context} | DEFAULTS.get(method, {}) | options
        )
        scope = {"prefix": f"{self.namespace}/", "namespace_id": self.namespace, "call_id": at.key}
        values |= {name: value for name, value in scope.items() if name in parameters}
        values |= zip([name for name in parameters if name not in (*values, "self")], args, strict=False)
        for name, value in values.items():
            if isinstance(kind := getattr(parameters.get(name), "annotation", None), EnumType):
                values[name] = kind(value)
            elif name in ("ttl", "late", "seconds"):
                values[name] = value * HOUR
            elif name in ("keys", "part", "expected", "unresolved"):
                values[name] = [self._get_address(step).key for step in value]
            elif name in ("requester", "replaces"):
                values[name] = Identity(name=value) if name == "requester" else self._get_id(value)
        if request_type:
            values["request"] = request_type(**{name: values.pop(name) for name in fields if name in values})
        result = await getattr(self.ledger, method)(**values)
        if isinstance(result, Go | UndoGo):
            self.latest[at.key, method] = result.attempt
        elif isinstance(result, Claimed):
            self.latest[at.saga, method] = result.epoch
        return result

    async def given(self, state: str, **options: Any) -> None:
        """Bring the step into one of the `STATES`, with these options for `begin`."""
        await self._run_calls(STATES[state], self.name, self.step, options)

    async def begin(self, *, on: Any = (), replaces: str = "", digest: str = "", **options: Any) -> Any:
        """Begin an attempt `on` some resources. It also takes the fields of `StepIsolation`."""
        fields = {
            name: options.pop(name)
            for name in ("lock", "detects_conflicts", "permanent", "declared_locks")
            if name in options
        }
        isolation = StepIsolation(tuple(on), replaces=self._get_id(replaces) if replaces else None, **fields)
        options.setdefault("origin", {"run_id": options.get("owner", "run")} if self.has_pivot else None)
        return await self._call("begin", digest=self.namespace + digest, isolation=isolation, **options)

    async def write(self, on: str, fields: Any = (), **options: Any) -> None:
        """Apply a step that overwrites a resource, or some of its fields, and whose undo restores them."""
        assert isinstance(
            await self.begin(on=[on], detects_conflicts=True, lock=options.pop("lock", False)), Go
        )
        await self._call("remember", "old", fields=fields)
        await self._call("finish", "applied", **options)

    async def create(self, fingerprint: str, **options: Any) -> None:
        """Apply a step whose result another call can share."""
        assert isinstance(await self.begin(**options), Go)
        await self._call("finish", "applied", result=1, fingerprint=fingerprint)

    async def list_namesakes(self) -> list[str]:
        """Return the sagas whose effects a worker compares with the step's."""
        steps = await self.ledger._call_for_value(
            list[tuple[str, str]], "list_namesakes", self._get_address().key
        )
        return [saga for saga, _ in steps]

    async def replace_name(self, other: str) -> None:
        """Record that the step has a generated ID, and has replaced the effect of the `other` saga's step."""
        key = f"{self._get_id(other).partition('/')[2]}/{self.step}"
        await self._call("record_fact", "new_name", {"lead": HOUR, "generated_ids": 1, "replaced": [key]})

    async def undo(self, outcome: str = "undone", **options: Any) -> Any:
        """Make a whole undo attempt."""
        assert isinstance(await self._call("undo_begin"), UndoGo)
        return await self._call("undo_finish", outcome, **options)

    async def approve_under(self, policy: str, who: str = "anna") -> Any:
        """Approve as an operator whom this policy has verified."""
        return await self._call("decide", "approve", who=Identity(name=who, policy=policy))

    async def dispute(self, **options: Any) -> Any:
        """Report a manual undo that the lookup contradicts."""
        return await self._call("resolve", "done", seen=LookupFinding("found", disagrees=True), **options)

    async def seal(self, steps: list[str] | None = None, method: str = "seal", **options: Any) -> Any:
        """Seal the saga with these steps, by default the applied ones."""
        view = await self.ledger.show(self._get_address().saga)
        keys = [row.key for row in view.effects if row.state == "applied"] if view else []
        keys = keys if steps is None else [self._get_address(step).key for step in steps]
        return await self._call(method, digest=seal_digest(keys), **options)

    async def find_unfinished_sibling(self) -> str:
        """Make the check with which a saga with a generated key begins."""
        return await ForwardSagas(self.ledger).find_unfinished_sibling(self._get_address().saga)

    async def list_forward_steps(self) -> dict[str, Any]:
        """Return the steps that `resume` reads by name, and all `names` in order."""
        steps = await ForwardSagas(self.ledger).list_steps(self._get_address().saga)
        return {"names": [each.step for each in steps]} | {each.step: each for each in steps}

    async def find_later_saga(self, *children: str) -> str | None:
        """Return a saga that a reset would disturb, if it starts the workflows of these sagas again."""
        workflows = [self.namespace + name for name in children]
        return await ForwardSagas(self.ledger).find_later_saga(self._get_address().saga, workflows) or None

    async def record_resume(self, run: str, awaited: Any = ()) -> bool:
        """Record the decision to reset a run."""
        saga = self._get_address().saga
        return await ForwardSagas(self.ledger).record_resume(
            saga, run, 4, awaited, who=Identity(name="anna"), note=None
        )

    async def stop_after_run(self, run: str) -> bool:
        """Stop the saga as a sweep does that has seen this run closed."""
        return await ForwardSagas(self.ledger).stop_after_run(self._get_address().saga, run)

    async def wait_for_step(self) -> None:
        """Register a workflow that waits for a decision about the step."""
        at = self._get_address()
        await WaitingSagas(self.ledger).register(Waiter(at.saga, "workflow", at.key, "run", "activity"), 0)

    async def wait_for_saga(self) -> None:
        """Register the saga's reconciliation."""
        await WaitingSagas(self.ledger).register(Waiter(self._get_address().saga, "reconciliation"), 0)

    async def wake(self, *, dies: bool = False) -> str:
        """Return whom a worker would wake. The lease of a worker that `dies` ends at once."""
        sagas, namespace = WaitingSagas(self.ledger), self._get_address().saga.partition("/")[0]
        due = [each for each in await sagas.take(namespace, 10, 0 if dies else HOUR) if each.due]
        for waiter in () if dies else due:
            await sagas.remove(waiter)
        return "both" if due[1:] else due[0].workflow_id if due else "nobody"

    async def pivot(self, steps: list[str] | None = None) -> Any:
        """Announce the step as the pivot after these steps, by default the applied ones."""
        self.has_pivot = True
        return await self.seal(steps, method="declare_pivot")

    async def look_again(self) -> Any:
        """Return the sweeper's row for the saga."""
        return await self.ledger.look_again([self._get_address().saga])

    async def commit(self) -> None:
        """Seal and promote the saga."""
        await self._run_calls("seal; promote -> committed", self.name, self.step, {})

    async def show(self) -> SimpleNamespace:
        """Return the step's row, with the state of its `saga`, its `status`, `outcome` and `report`."""
        at = self._get_address()
        [(saga, row)] = self.connection.execute(
            "select to_jsonb(s), to_jsonb(e) from saga as s left join effect as e on key = %s where id = %s",
            [at.key, at.saga],
        )
        report = build_report_from_ledger(await self.ledger.show(at.saga))
        saga |= {
            "saga": saga.pop("state"),
            "status": report.status,
            "outcome": report.outcome,
            "report": report,
        }
        return SimpleNamespace(**saga | (row or {}) | {"saga": saga["saga"]})

    async def wait(self, hours: float = 2) -> None:
        """Move every recorded time back, as if this much time had passed."""
        self.has_altered_rows = True
        within = f"between '{self.namespace}/' and '{self.namespace}0'"
        self.connection.execute(MOVE_CLOCK_SQL.format(f"interval '{hours} hours'", within).encode())

    async def stop_clock(self) -> None:
        """Make every write so far count as recent, however slow the machine is."""
        await self.wait(-0.25)

    async def purge(self) -> str:
        """Purge the saga, and return `purged` or the reason to keep it."""
        self.connection.execute(  # an attempt that another script left in flight would keep the saga
            "update effect set landing = '-infinity' where state = 'intended' and not starts_with(saga, %s)",
            [self.namespace],
        )
        result = await self.admin.purge(older_than=timedelta(), prefix=self._get_address().saga)
        return "purged" if result.purged else "_".join(" ".join(result.kept).split())

    async def forget_completion(self) -> None:
        """Leave of a purged saga's effects only what was kept before version 10."""
        update = "update purged_effect set completed = null, detected = null where saga = %s"
        self.connection.execute(update, [self._get_address().saga])

    async def withdraw_attempt(self) -> None:
        """Withdraw the step's latest `begin` or `undo_begin`, whose response was lost."""
        at = self._get_address()
        await self.ledger.withdraw_attempt(at, at.key)

    async def fail_over(self) -> None:
        """Make the recorded timeline differ from the server's, as after the promotion of a standby."""
        await self._call("watch_timeline", "worker")
        self.connection.execute(
            "update watermark set timeline = 'earlier' where namespace = %s", [self.namespace]
        )

    async def declare_lossless(self) -> str | None:
        """Call the SQL function directly, because the method first waits for the workers' reports."""
        timeline = (await self._call("watch_timeline")).timeline
        return await self.ledger._call_for_value(
            str | None, "declare_lossless", self.namespace, timeline, "anna"
        )

    async def record_conflict(self, other: str) -> str | None:
        """Record that the compensation found the call of the `other` saga's step in its way."""
        key = f"{self._get_id(other).partition('/')[2]}/{self.step}"
        return await self._call("record_conflict", hashlib.sha256(key.encode()).hexdigest()[:32])

    async def resume(self) -> bool:
        """Finish the repair of the current timeline."""
        return await self._call("finish_repair", (await self._call("watch_timeline")).timeline)

    async def restore_step(self, state: str, *, started: int | None = None, **fields: Any) -> bool:
        """Restore the step from a history in which Temporal has `started` so many attempts, or a local activity."""
        scheduled = {} if started is None else {"scheduled_at": SCHEDULED}
        origin = {"run_id": "run", "task_queue": "queue"} | scheduled
        step = RestoredStep(tool="tool", origin=origin, state=state, activity_attempts=started or 0, **fields)
        return await self.ledger.restore_step(self._get_address(), step)

    async def restore_attempt(self, attempt: int, *before: Any) -> bool:
        """Restore an attempt from the memory of its worker."""
        step = RestoredStep(tool="tool", origin={}, attempt=attempt, in_flight=HOUR)
        return await self.ledger.restore_attempt(self._get_address(), step, before)

    async def restore_facts(self, *, is_assumed: bool = False, **facts: Any) -> bool:
        """Restore facts of the step."""
        at = self._get_address()
        return await self.ledger.restore_facts(at.saga, [at.key], facts, is_assumed=is_assumed)

    async def hand_over(self, *expected: str) -> str | None:
        """Leave the step to an operator, unless it is in an expected state. Its history ends with the event `last`."""
        return await self.ledger.hand_over(
            self._get_address(), map(RecordState, expected), why="why", last_event="last"
        )

    async def list_step_changes(self) -> list[str]:
        """Return the step's journal as a repair reads it: each decision ID and each new state."""
        at = self._get_address()
        changes = await self.ledger.list_step_changes([at.saga])
        return [":".join(filter(None, change)) for change in changes[at.key]]

    async def complete_effect(self) -> None:
        """Add the settings of a tool whose provider may act two hours late."""
        (effect,) = await self._call("list_incomplete", "queue", ["tool"])
        settings = {"version": 3, "repeat": "looked_up", "late": 2 * HOUR, "origin": {}}
        await self.ledger.complete_effect(effect, settings)

    async def restore_locks(self, on: str) -> None:
        """Restore the lock and the resource of a `write`."""
        await self._call("restore_locks", StepIsolation((on,), lock=True, detects_conflicts=True))

    async def report_attempt(self, number: int) -> None:
        """Report that a worker knows what became of an activity attempt."""
        at = self._get_address()
        await self.ledger.report_attempts([ActivityAttempt(at.saga, at.key, SCHEDULED, number)])
