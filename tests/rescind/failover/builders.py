"""Builds the activities of one step, and records the SQL calls with which a repair restores them."""

import json
import re
from dataclasses import dataclass, replace
from datetime import UTC, datetime, timedelta
from functools import cache
from types import SimpleNamespace
from typing import Any

from temporalio.api.failure.v1 import Failure
from temporalio.api.history.v1 import ActivityTaskScheduledEventAttributes, HistoryEvent

from rescind._core.failover._ledger_rebuild import LedgerRebuilder
from rescind._core.ledger._install import load_sql_scripts
from rescind._core.ledger._values import JsonDocument
from rescind._core.temporal_reads._call_decoder import identify_call
from rescind._core.temporal_reads._history_call import HistoryCall
from rescind._core.temporal_reads._run_events import ActivityEvents, RunEvents, make_activity_context
from rescind.ledger import Ledger

SAGA, SAGA_ID, KEY = "order/first-run", "ns/order/first-run", "order/first-run/charge#1"
STEP = {"saga": SAGA, "epoch": 0, "step": "charge#1", "seq": [3], "tool": "bank.charge"}
REQUEST = {"card": "4242", "cents": 500}
VERIFIED = {"name": "anna@example.com", "method": "ssh"}
KEYS = f"one:{'A' * 43}= digest:{'Q' * 43}="
HOUR = 3600
START = datetime.now(UTC) - timedelta(days=1)


def make_run(run_id: str = "this-run", *, is_open: bool = False) -> RunEvents:
    close_time = None if is_open else START + timedelta(hours=1)
    return RunEvents("default", "order", run_id, workflow_type="Order", close_time=close_time)


def activity(name: str, result: Any, activity_id: str = "1", **params: Any) -> HistoryCall:
    """Return a completed activity of the step in a closed run."""
    return saga_activity(name, result, activity_id, **STEP | params)


def saga_activity(name: str, result: Any, activity_id: str = "1", **params: Any) -> HistoryCall:
    """Like `activity`, with exactly this input."""
    scheduled = ActivityTaskScheduledEventAttributes(
        activity_id=activity_id,
        activity_type={"name": name},
        task_queue={"name": "orders.rescind"},
        start_to_close_timeout={"seconds": 5 * HOUR},
        header={"fields": {"trace": {}, "tenant": {}}},
    )
    context = make_activity_context("default", "order", "Order", scheduled)
    events = ActivityEvents(
        run=make_run(), event=HistoryEvent(), scheduled=scheduled, context=context, ending="completed"
    )
    return identify_call(events, params, result)


def call(state: str = "applied", **fields: Any) -> HistoryCall:
    result = {"state": state, "result": "ch_1" if state == "applied" else None, "changed": True, "why": None}
    return activity("charge", result | fields, "charge#1", request=REQUEST)


def settle(state: str, **fields: Any) -> HistoryCall:
    return activity("rescind.settle", call(state, **fields).output_json, "charge#1/settle")


def undo(grade: str = "exact", detail: str | None = None, **params: Any) -> HistoryCall:
    return activity("refund", {"grade": grade, "detail": detail}, "charge#1/undo", **params)


def decision(verb: str, state: str, seconds: int | None = None, **fields: Any) -> HistoryCall:
    """Return an operator's decision that left the step in `state`. Its ID in the journal is `this-run/VERB`."""
    word = {"step": "charge#1", "who": "anna", "note": "checked", "result": "typed"}
    return activity(
        "rescind.take_word",
        {"state": state} | fields,
        verb,
        verb=verb,
        word=word,
        seconds=seconds,
    )


def claim(**fields: Any) -> HistoryCall:
    result = {"epoch": 1, "records": [], "take_back": ["charge#1"]} | fields
    params = {"saga": SAGA, "who": "ben", "why": "returned", "steps": None}
    return saga_activity("rescind.take_over", result, **params)


def with_input(item: HistoryCall, **params: Any) -> HistoryCall:
    return identify_call(item, item.input_json | params, item.output_json)


def failed(item: HistoryCall, state: str | None, error_type: str = "", **details: Any) -> HistoryCall:
    """Let an activity raise an error that reports `state`."""
    failure = Failure(
        message="failed", cause={"message": "declined"}, application_failure_info={"type": error_type}
    )
    return replace(item, ending="failed", failure=failure, output_json={"state": state} | details)


def timed_out(item: HistoryCall) -> HistoryCall:
    return replace(item, ending="timed_out", failure=Failure(timeout_failure_info={}), output_json=None)


def unfinished(item: HistoryCall, attempts: int = 1) -> HistoryCall:
    return replace(item, ending=None, output_json=None, attempts=attempts)


def during(item: HistoryCall, start: float, end: float) -> HistoryCall:
    """Schedule and end an activity so many seconds after `START`. The start is also its event ID."""
    event = HistoryEvent(event_id=int(start))
    event.event_time.FromDatetime(START + timedelta(seconds=start))
    return replace(item, event=event, closed_at=START + timedelta(seconds=end) if item.ending else None)


def ended_ago(item: HistoryCall, hours: float) -> HistoryCall:
    return replace(during(item, 1, 1), closed_at=datetime.now(UTC) - timedelta(hours=hours))


@cache
def read_signatures() -> dict[tuple[str, int], list[str]]:
    """Return the parameter names of each SQL function, by its name and their number."""
    sql = "".join(text for name, text in load_sql_scripts().items() if not name.startswith("migrations/"))
    found = re.findall(r"create or replace function (\w+)\(([^)]+)\)", sql)
    return {(name, text.count(",") + 1): re.findall(r"(?:^|,)\s*(\w+)", text) for name, text in found}


class RecordingLedger(Ledger):
    """A client without a database. It records its arguments under the names that the SQL functions give them.

    A function returns its entry in `answers`, or the next item if that is a list. By default it reports a change.
    """

    def __init__(self, keys: str = "", **answers: Any) -> None:
        super().__init__("", keys=keys)
        self.answers, self.calls = answers, list[SimpleNamespace]()

    async def _call_function(self, decoder: Any, function: str, *values: Any) -> Any:
        raw = dict(zip(read_signatures()[function, len(values)], values, strict=True))
        plain = {name: each.value if isinstance(each, JsonDocument) else each for name, each in raw.items()}
        self.calls.append(SimpleNamespace(function=function, raw=raw, **plain))
        answer = self.answers.get(function, CHANGED)
        return decoder(json.dumps(answer.pop(0) if isinstance(answer, list) else answer).encode())


CHANGED, UNCHANGED = {"changed": True}, {"changed": False}
_GATE = {"answer": "gate", "state": "waiting", "people": 1, "given": [], "refused": None, "left": 1}
_WORDS = {"ask": "ask", "restore_locks": "locks", "restore_pivot": "pivot", "assume_pivot": "pivot"}


@dataclass
class Repair:
    """The calls that a repair has made, and what it has concluded."""

    calls: list[SimpleNamespace]
    rebuilder: LedgerRebuilder

    def calls_to(self, function: str) -> list[SimpleNamespace]:
        """Return the calls of one SQL function."""
        return [each for each in self.calls if each.function == function]

    @property
    def step(self) -> dict[str, Any]:
        """The last `RestoredStep` that the ledger received."""
        last = self.calls_to("restore_step")[-1]
        return last.step | {
            "request": json.loads(last.request_body or "null"),
            "result": json.loads(last.result_body or "null"),
        }

    @property
    def writes(self) -> str:
        """One word for each write of a step: the state or verdict that it restores, or one of the following.

        `start` is the start of a call that has ended. `facts` restores what an undo has reported, and `assume` what it
        may have done. `hand_over` leaves the step to an operator, and `check` does so unless its state is as expected.
        """
        return " ".join(filter(None, map(_name_write, self.calls)))


def _name_write(write: SimpleNamespace) -> str | None:
    match write.function:
        case "restore_step":
            return "start" if write.step["only_start"] else write.step["state"]
        case "restore_facts":
            return "assume" if write.is_assumed else "facts"
        case "hand_over":
            return "check" if write.expected else "hand_over"
        case "resolve" | "decide":
            return write.verdict
        case "restore_request_end":
            return write.new_state
    return _WORDS.get(write.function)


async def repair(history: list[HistoryCall], journal: str = "", **answers: Any) -> Repair:
    """Repair a ledger that by default lacks and accepts every write. Activities without a time follow one another.

    `journal` lists the step's surviving entries, each as `STATE`, `DECISION_ID:STATE` or `DECISION_ID:`.
    """
    history = [item if item.event.event_id else during(item, n, n + 0.5) for n, item in enumerate(history, 1)]
    entries = [[part or None for part in entry.rpartition(":")[::2]] for entry in journal.split()]
    lost = [
        item
        for item in history
        if "verb" in item.input_json and f"/{item.input_json['verb']}:" not in journal
    ]
    defaults = {
        "list_step_changes": {"changes": {KEY: entries}},
        "resolve": [accepted(item.output_json["state"]) for item in lost if item.has_succeeded],
        "hand_over": {"state": None},
        "stored_digests": {"approval": None},
        "restore_saga": UNCHANGED,
        "ask": _GATE,
        "decide": _GATE,
    }
    ledger = RecordingLedger(**defaults | answers)
    await (rebuilder := LedgerRebuilder(ledger, "ns")).apply(history)
    return Repair(ledger.calls, rebuilder)


def accepted(state: str) -> dict[str, str]:
    """Return the ledger's answer to a decision that fits."""
    return {"answer": "resolved", "state": state}


def assert_fields(found: Any, **expected: Any) -> None:
    """Assert on some fields of a call or a document."""
    fields = found if isinstance(found, dict) else vars(found)
    actual = {name: fields[name] for name in expected}
    assert actual == expected, f"{actual} is not {expected}"
