"""The fake provider and alert receiver. It lives in the test's process, and so outlives the workers."""

import asyncio
import json
import time
from bisect import insort
from collections import Counter
from collections.abc import AsyncGenerator, Awaitable, Callable, Iterable, Mapping
from contextlib import AbstractAsyncContextManager, asynccontextmanager, closing, suppress
from dataclasses import dataclass, field
from typing import Annotated, Any, get_args

from pydantic import AfterValidator, BaseModel

from rescind.reconciliation import Alert
from tests.system.model.scenarios import (
    BUSINESS_KEY_PROVIDERS,
    KEYLESS_UNDO_PROVIDERS,
    PERMANENT_FAULTS,
    SHARING_PROVIDERS,
    Outage,
    Scenario,
    find_step_names,
    get_scenario_name,
)
from tests.system.step_notices import ADOPTIONS, UNGUARDED_REPEAT, UNREPEATED_UNDO, find_named_effect

LATE_SECONDS = 0.7
OUTSIDE_WRITER = "outside"

_FAULTS_WITHOUT_EFFECT = ("rejected", "busy", "slow", "conflict", "exception group")
_RESPONSES = {"error": "rejected", "lost request": "lost", "lost response": "lost", "late call": "lost"}
"""The response to any other fault is its name, on which the tool then acts."""


class ProviderCall(BaseModel):
    """A request. With a `value`, it compares and sets the record.

    The provider drops it after `deadline`, or `LATE_SECONDS` after a copy of it with the action `abandon`.
    """

    action: str
    step: Annotated[str, AfterValidator(lambda name: name.partition(" ")[0])]  # without a random argument
    key: str = ""
    undo_key: str = ""
    store: str = ""
    value: str = ""
    expected: str = ""
    deduplicate: bool = False
    release: int = 0
    deadline: float = float(2**40)


@dataclass
class Effect:
    """An item or a write. Times are positions in the provider's log, except `created` and those of a lookup's lag.

    `refunds` counts the compensations that a provider without keys has carried out for it. It is pending while
    `pending_reads` are left, and `confirmed_at` is 0 if it has never been pending. `undo_replaced` is the record's
    value before its undo, if that undo changed it.
    """

    call: ProviderCall
    applied_at: int
    removed_at: int | None = None
    removed_by_release: int = 0
    undo_replaced: str | None = None
    refunds: int = 0
    is_partial: bool = False
    pending_reads: int = 0
    confirmed_at: int = 0
    hidden_until: float = 0
    listed_until: float = 0
    created: float = field(default_factory=time.monotonic)

    @property
    def is_complete(self) -> bool:
        """Whether the effect has all of its writes, and is not pending."""
        return not (self.is_partial or self.pending_reads)

    @property
    def is_manual(self) -> bool:
        """Whether an operator made the effect, so that no lookup by key finds it."""
        return self.call.key.startswith("manual-")


def is_about_unfinished_saga(alert: Alert) -> bool:
    """Return whether the alert says that a workflow has stopped past its pivot."""
    return any(finding.key.startswith("unfinished/") for finding in alert.questions)


@dataclass
class Provider:
    """The external state of one scenario.

    Attributes:
        declined: The pending effects that came to nothing. They are no longer in `effects`.
        first_reads: For each step, when it first read the record.
        no_ops: For each step, when it last found that the record already had its value.
        alerts: For each saga ID, the steps named in alerts since its last all-clear.
        received: Each alert and all-clear apart from a step's own notices, with the log's length at its arrival.
        arrivals: For each key in `received`, the clock's time at its first arrival.
        notices: For each saga ID, the alerts that need no resolving, by their keys.
        unrepeated: For each effect's key, the keys of the alerts which say that its compensation was not repeated.
        unguarded: The same for the alerts which say that it may have run twice.
        adopted: The same for the alerts which say that its step succeeded only through its lookup.
        responses: For each step, the responses to its call's requests.
        confirmed: The steps for which an operator has sent a `confirm`.
        answered_undos: The steps for which a compensation was told that it had succeeded.
        last_undo_faults: For each step, the fault that its compensation's latest request met, if any.
        saga_ids: The ID of each saga that may have begun, by its name.
        step_names: The name of each step by its key, because an encrypted alert has no request.
        finished: For each unfinished saga, when an operator began to keep or undo it.
        resumed: For each saga, when `resume` last began to reset its workflow.
        decided: For each failed step, when an operator first began to approve or reject it.
        work: For each piece of work, when the workflow was first seen to do it.
        reported_commits: The sagas whose workflow has reported a commit, in any run.
        sealed_before_reset: The sagas whose block had exited with a commit when a reset began.
        interrupted_work: The work for which the workflow was certainly waiting when it was interrupted.
        operator_undos: For each committed saga that an operator undid, when that began.
        borrowed: For each step that got an earlier saga's payment instead of a new one, that payment.
        left_to_operator: The steps that an operator has resolved, waived or reopened, until the next decision.
        unwanted_undos: The steps for which a compensation arrived during that time.
        foreign: The items of other parties, by the name of the step that they are in the way of.
        stolen: The steps whose items another party took over.
        had_stuck_step: The journal shows an escalation. A termination can prevent its alert.
        repaired: The steps whose undo faults an operator has removed.
        unblocked: The steps whose calls no longer fail for ever or stay pending, because an operator has seen to it.
        waived: The steps whose effects an operator has agreed to leave.
        undo_keys: For each step, the keys under which a provider has added an opposite entry.
        injected: The faults that a call really met, as pairs of action and fault.
        interrupt: Awaited during the scenario's call number `at_call`, or its `at_work`.
    """

    scenario: Scenario
    interrupt: Callable[[], Awaitable[None]] | None = None
    record: str = "initial"
    effects: list[Effect] = field(default_factory=list[Effect])
    declined: list[Effect] = field(default_factory=list[Effect])
    first_reads: dict[str, int] = field(default_factory=dict[str, int])
    no_ops: dict[str, int] = field(default_factory=dict[str, int])
    alerts: dict[str, set[str]] = field(default_factory=dict[str, set[str]])
    received: list[tuple[int, Alert]] = field(default_factory=list[tuple[int, Alert]])
    arrivals: dict[str, float] = field(default_factory=dict[str, float])
    unblocked: set[str] = field(default_factory=set[str])
    notices: dict[str, dict[str, Alert]] = field(default_factory=dict[str, dict[str, Alert]])
    unrepeated: dict[str, set[str]] = field(default_factory=dict[str, set[str]])
    unguarded: dict[str, set[str]] = field(default_factory=dict[str, set[str]])
    adopted: dict[str, set[str]] = field(default_factory=dict[str, set[str]])
    responses: dict[str, list[str]] = field(default_factory=dict[str, list[str]])
    confirmed: set[str] = field(default_factory=set[str])
    answered_undos: set[str] = field(default_factory=set[str])
    last_undo_faults: dict[str, str | None] = field(default_factory=dict[str, str | None])
    saga_ids: dict[str, str] = field(default_factory=dict[str, str])
    step_names: dict[str, str] = field(default_factory=dict[str, str])
    finished: dict[str, int] = field(default_factory=dict[str, int])
    resumed: dict[str, int] = field(default_factory=dict[str, int])
    decided: dict[str, int] = field(default_factory=dict[str, int])
    work: dict[str, int] = field(default_factory=dict[str, int])
    reported_commits: set[str] = field(default_factory=set[str])
    sealed_before_reset: set[str] = field(default_factory=set[str])
    interrupted_work: str | None = None
    operator_undos: dict[str, int] = field(default_factory=dict[str, int])
    borrowed: dict[str, Effect] = field(default_factory=dict[str, Effect])
    left_to_operator: set[str] = field(default_factory=set[str])
    unwanted_undos: set[str] = field(default_factory=set[str])
    calls: Counter[tuple[str, str]] = field(default_factory=Counter[tuple[str, str]])
    foreign: dict[str, str] = field(default_factory=dict[str, str])
    stolen: set[str] = field(default_factory=set[str])
    had_stuck_step: bool = False
    repaired: set[str] = field(default_factory=set[str])
    waived: set[str] = field(default_factory=set[str])
    injected: set[tuple[str, str]] = field(default_factory=set[tuple[str, str]])
    undo_keys: dict[str, set[str]] = field(default_factory=dict[str, set[str]])
    log: list[str] = field(default_factory=list[str])
    _served: Counter[tuple[str, str]] = field(default_factory=Counter[tuple[str, str]])
    _abandoned_at: dict[tuple[str, float], float] = field(default_factory=dict[tuple[str, float], float])
    _late_calls: list[tuple[float, ProviderCall]] = field(default_factory=list[tuple[float, ProviderCall]])

    def __post_init__(self) -> None:
        self.foreign |= {name: step.existing for name, step in self.scenario.steps.items() if step.existing}

    @property
    def live_effects(self) -> list[Effect]:
        """The effects that no compensation has removed."""
        return [effect for effect in self.effects if effect.removed_at is None]

    def get_live_effect(self, step: str) -> Effect | None:
        """Return the step's effect, unless it has none or that was removed."""
        return next((effect for effect in self.live_effects if effect.call.step == step), None)

    def append_log(self, entry: str) -> int:
        """Log an event and return its position."""
        self.log.append(f"{time.strftime('%X')} {entry}")
        return len(self.log)

    def is_alerted(self, step: str) -> bool:
        """Return whether an open alert names the step."""
        return any(step in steps for steps in self.alerts.values())

    def is_listed_manual_work(self, step: str) -> bool:
        """Return whether the step's effect is manual work, and an alert says that its compensation never returned."""
        effect = self.get_live_effect(step)
        return bool(effect and effect.is_manual) and step in map(self.step_names.get, self.unrepeated)

    @property
    def had_outage(self) -> bool:
        """Whether a worker or a server went down while the scenario ran."""
        return any(entry.partition(" ")[2] in get_args(Outage) for entry in self.log)

    def list_named_steps(self, alert: Alert) -> set[str]:
        """Return the names of the steps that an alert lists."""
        texts = [self.step_names.get(f"{alert.saga}/{line.step}", line.summary) for line in alert.effects]
        return set(find_step_names(texts))

    def complete(self, effect: Effect) -> None:
        """Confirm a pending effect, or make its missing writes."""
        effect.is_partial, effect.pending_reads = False, 0
        effect.confirmed_at = self.append_log(f"completed {effect.call.step}")

    def decline(self, effect: Effect) -> None:
        """Let a pending effect come to nothing."""
        self.effects.remove(effect)
        self.declined.append(effect)
        effect.removed_at = self.append_log(f"declined {effect.call.step}")

    def receive_alert(self, alert: Alert) -> None:
        """Record an alert or an all-clear."""
        if effect := find_named_effect(alert, UNREPEATED_UNDO):
            self.unrepeated.setdefault(effect, set()).add(alert.key)
            self.append_log(f"alert: the compensation of {effect} was not repeated")
            return
        if effect := find_named_effect(alert, UNGUARDED_REPEAT):
            self.unguarded.setdefault(effect, set()).add(alert.key)
            self.append_log(f"alert: the compensation of {effect} may have run twice")
            return
        if effect := find_named_effect(alert, *ADOPTIONS):
            self.adopted.setdefault(effect, set()).add(alert.key)
            self.append_log(f"alert: {effect} has succeeded only through its lookup")
            return
        # A repair cannot see into the last task of a run that was closed from outside.
        can_be_unseen = self.had_outage or self.scenario.interruption or self.scenario.late_reset
        if can_be_unseen and any(each.key.startswith("unseen-quick-steps#") for each in alert.questions):
            self.append_log("alert: a repair cannot see the quick steps of a closed run")
            return
        self.received.append((len(self.log), alert))
        self.arrivals.setdefault(alert.key, time.monotonic())
        if is_about_unfinished_saga(alert):
            numbers = (earlier.number for _, earlier in self.received[:-1] if earlier.saga == alert.saga)
            if alert.number not in numbers and alert.number < 5:
                self.append_log(f"alert {alert.number}: {alert.saga} is unfinished")
        elif alert.questions:
            self.notices.setdefault(str(alert.saga), {})[alert.key] = alert
            self.append_log(f"notice: {alert.text!r}")
            return
        steps = self.alerts.setdefault(str(alert.saga), set())
        lines = [f"{line.summary}: {line.how}: {line.known}" for line in alert.effects]
        named = self.list_named_steps(alert)
        named |= {name for name, step in self.scenario.steps.items() if step.repeats in named}
        if not alert.number:
            steps.clear()
        if not alert.number or named - steps:
            self.append_log(f"alert {alert.number} for {alert.saga}: {lines}")
        steps |= named

    @property
    def has_late_calls(self) -> bool:
        """Whether a request is still on its way."""
        return bool(self._late_calls)

    def apply_late_calls(self) -> None:
        """Apply the delayed calls that are due. Unlike a timer, this cannot be overtaken on a busy machine."""
        while self._late_calls and self._late_calls[0][0] <= time.time():
            due, call = self._late_calls.pop(0)
            if call.action == "apply":
                self._apply(call, at=due)
            else:
                self._remove(call)

    async def handle(self, call: ProviderCall) -> str:
        """Return the response to a call."""
        self.apply_late_calls()
        if call.action == "abandon":
            self._abandoned_at[call.step, call.deadline] = time.time()
            return "ok"
        if call.action == "inspect":
            return self.foreign.get(call.step, "free")
        if call.action == "account":
            return "second" if self._is_in_other_account(call) else "first"
        if call.action == "poll":
            effect = self._find(call)
            return "ok" if effect and self._read_confirmation(effect) else "pending"
        if call.action == "read":
            self.first_reads.setdefault(call.step, len(self.log))
            if call.value == self.record:
                self.no_ops[call.step] = self.append_log(f"{call.step} finds {call.value}")
            return self.record
        self.calls[call.action, call.step] += 1
        if call.action == "work":
            self.work.setdefault(
                call.step, self.append_log(f"{call.step}: {self.scenario.work[call.step].kind}")
            )
        timing, interrupt = self.scenario.timing, self.interrupt if self._is_interruption_due(call) else None
        if interrupt and timing != "after effect":
            await interrupt()
        if call.action == "work":
            response = "rejected" if self.scenario.work[call.step].kind == "failing activity" else "ok"
        else:
            response = self._look_up(call) if call.action == "find" else self._change_with_fault(call)
        if call.action == "apply":
            self.responses.setdefault(call.step, []).append(response)
        self.answered_undos.update([call.step] if (call.action, response) == ("remove", "ok") else [])
        if interrupt and timing == "after effect":
            await interrupt()
        return response

    def _is_interruption_due(self, call: ProviderCall) -> bool:
        if self.scenario.at_work:
            return call.step == self.scenario.at_work and self.calls["work", call.step] == 1
        ignored = "" if self.scenario.timing == "concurrent" else "find"
        counted = sum(n for (action, _), n in self.calls.items() if action != ignored)
        return call.action != ignored and counted == self.scenario.at_call

    def _take_fault(self, call: ProviderCall) -> str | None:
        self._served[call.action, call.step] += 1
        step, number = self.scenario.steps[call.step], self._served[call.action, call.step]
        undo_faults = [] if call.step in self.repaired else step.undo_faults
        faults = {"apply": step.faults, "remove": undo_faults, "find": step.lookup_faults}[call.action]
        if call.action == "apply" and call.step in self.unblocked:
            faults = [each for each in faults if each not in PERMANENT_FAULTS]
        if not faults or (number > len(faults) and faults[-1] not in PERMANENT_FAULTS):
            return None
        fault = faults[min(number, len(faults)) - 1]
        self.injected.add((call.action, fault))
        if fault != "down until alert":  # its retries would hide a stall
            self.append_log(f"{call.action} {call.step}: {fault}")
        return fault

    def _look_up(self, call: ProviderCall) -> str:
        fault = self._take_fault(call)
        if fault and fault != "stale":
            return _RESPONSES.get(fault, fault)
        is_stale = fault and any(effect.call.key == call.key for effect in self.effects)
        if self._is_in_other_account(call):
            return "absent"
        effect, now = self._find(call), time.time()
        if effect and effect.hidden_until <= now:
            return "found" if self._read_confirmation(effect) and not effect.is_partial else "partial"
        is_still_listed = any(each.call.key == call.key and each.listed_until > now for each in self.effects)
        return "found" if is_stale or is_still_listed or self._is_shared_with_outside(call) else "absent"

    def _read_confirmation(self, effect: Effect) -> bool:
        """Count reads instead of seconds, so that a confirmation can fall between any two of them."""
        if not effect.pending_reads:
            return True
        effect.pending_reads -= 1
        if not effect.pending_reads and self.scenario.steps[effect.call.step].pending_end == "declined":
            self.decline(effect)
        elif not effect.pending_reads:
            effect.confirmed_at = self.append_log(f"confirmed {effect.call.step}")
        return False

    def _is_in_other_account(self, call: ProviderCall) -> bool:
        has_changed = self.scenario.steps[call.step].changes_account and call.step not in self.repaired
        return has_changed and self.get_live_effect(call.step) is not None

    def _is_shared_with_outside(self, call: ProviderCall) -> bool:
        return call.step in self.foreign and self.scenario.steps[call.step].provider in SHARING_PROVIDERS

    def _change_with_fault(self, call: ProviderCall) -> str:
        change = self._apply if call.action == "apply" else self._remove
        now = time.time()
        latest = self._abandoned_at.get((call.step, call.deadline), now) + LATE_SECONDS
        if now > min(call.deadline, latest):
            self.append_log(f"{call.action} {call.step}: expired")
            return "lost"
        if call.action == "remove" and call.step in self.left_to_operator:
            self.unwanted_undos.add(call.step)
        fault = self._take_fault(call)
        if call.action == "remove":
            self.last_undo_faults[call.step] = fault
        if fault is None:
            return change(call)
        if fault == "down until alert":
            return change(call) if self.is_alerted(call.step) else "busy"
        if fault.startswith("late call"):
            insort(self._late_calls, (latest, call), key=lambda each: each[0])
        elif fault not in ("error", "lost request", *_FAULTS_WITHOUT_EFFECT) and change(call) == "conflict":
            return "conflict"
        return _RESPONSES.get(fault, fault)

    def _find(self, call: ProviderCall) -> Effect | None:
        address = call.store, call.key
        return next((each for each in self.live_effects if (each.call.store, each.call.key) == address), None)

    def _apply(self, call: ProviderCall, *, at: float | None = None) -> str:
        step = self.scenario.steps.get(call.step)
        kind, earlier = step and step.provider, self._find(call)
        same = next((each for each in self.effects + self.declined if each.call.key == call.key), None)
        if same and kind in BUSINESS_KEY_PROVIDERS and same.call.step != call.step:
            self.borrowed[call.step] = same
            self.append_log(f"{call.step} gets the payment of {same.call.step}")
        if same and call.deduplicate:
            return "duplicate"
        if earlier and kind == "retrying client":
            return "exists"
        if earlier and kind in SHARING_PROVIDERS:
            earlier.is_partial = False
            return "ok"
        if self._is_shared_with_outside(call):
            return "ok"
        if not self._compare_and_set(call):
            return "busy"
        entry = f"applied {call.step} {call.value} in {call.store} as {call.key}"
        effect = Effect(call, self.append_log(entry), is_partial=bool(step and step.fails_halfway))
        effect.hidden_until = (at or time.time()) + LATE_SECONDS if kind == "lagging reads" else 0
        effect.pending_reads = step.pending_reads if step and call.step not in self.unblocked else 0
        self.effects.append(effect)
        is_first_write = call.value and sum(bool(effect.call.value) for effect in self.effects) == 1
        if is_first_write and self.scenario.neighbour == "outside writer":
            self._apply(ProviderCall(action="apply", step=OUTSIDE_WRITER, value="z", expected=self.record))
        return "lost" if effect.is_partial else "ok"

    def _remove(self, call: ProviderCall) -> str:
        if self.scenario.steps[call.step].is_stolen and (effect := self._find(call)):
            effect.removed_at = self.append_log(f"another party takes over {call.step}")
            self.foreign[call.step] = "conflicting"
            self.stolen.add(call.step)
        kind = self.scenario.steps[call.step].provider
        if self._is_in_other_account(call):
            return "ok"
        if self._is_shared_with_outside(call):
            del self.foreign[call.step]
        if call.step in self.foreign:
            return "conflict"
        if kind in ("counter", "slow undo"):
            self.undo_keys.setdefault(call.step, set()).add(call.undo_key)
        if kind in KEYLESS_UNDO_PROVIDERS:
            paid = [effect for effect in self.effects if effect.call.key == call.key]
            if paid:
                (self._find(call) or paid[-1]).refunds += 1
        if not self._compare_and_set(call):
            return "busy"
        position = self.append_log(f"removed {call.step} {call.value} in {call.store} as {call.key}")
        if effect := self._find(call):
            effect.removed_at, effect.removed_by_release = position, call.release
            effect.undo_replaced = call.expected if call.value != call.expected else None
            effect.listed_until = time.time() + LATE_SECONDS if kind in ("lagging reads", "slow undo") else 0
        return "ok"

    def _compare_and_set(self, call: ProviderCall) -> bool:
        if call.value and call.expected != self.record:
            return False
        self.record = call.value or self.record
        return True


def serve_providers(providers: Mapping[str, Provider]) -> AbstractAsyncContextManager[int]:
    """Serve the providers of all scenarios on one port."""

    async def dispatch(message: dict[str, Any]) -> str:
        if "action" in message:
            return await providers[get_scenario_name(message["step"])].handle(ProviderCall(**message))
        if message["saga"] and not is_about_failover(alert := Alert(**message), providers.values()):
            providers[get_scenario_name(message["saga"])].receive_alert(alert)
        return "ok"

    return serve_messages(dispatch)


def is_about_failover(alert: Alert, providers: Iterable[Provider]) -> bool:
    """A repair's notice of lost writes is about all scenarios, although it is filed under one saga.

    The standby is synchronous, but a repair cannot tell a write that the crash has prevented from one that it has lost.
    """
    if not any(question.key.startswith("lost-writes#") for question in alert.questions):
        return False
    return any(entry.endswith(" database failover") for provider in providers for entry in provider.log)


@asynccontextmanager
async def serve_messages(dispatch: Callable[[dict[str, Any]], Awaitable[str]]) -> AsyncGenerator[int]:
    """Serve one line of JSON per connection, and yield the port."""

    async def respond(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with closing(writer), suppress(ConnectionError):
            if line := await reader.readline():
                writer.write((await dispatch(json.loads(line))).encode())

    async with await asyncio.start_server(respond, "127.0.0.1", 0, backlog=1000) as server:
        yield server.sockets[0].getsockname()[1]


async def send_message(port: int, message: ProviderCall | Alert) -> str:
    """Return the provider's response."""
    reader, writer = await asyncio.open_connection("127.0.0.1", port)
    with closing(writer):
        writer.write(message.model_dump_json().encode() + b"\n")
        return (await reader.read()).decode() or "lost"
