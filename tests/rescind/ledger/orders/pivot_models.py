"""Two small models of a transfer whose deposit is its pivot, and what must hold in each of their states.

In `AROUND_THE_PIVOT`, the workflow, the sweeper and an operator may make any call at any moment. In `PAST_THE_PIVOT`, a
workflow bills a fee, and can be terminated or reset at any moment. Lookups and operators tell the truth.
"""

import json
from collections.abc import Iterator
from typing import Any, NamedTuple

from tests.rescind.ledger.orders.database import FAR_FUTURE_SECONDS, SAGA
from tests.rescind.ledger.orders.pivot_search import EXPIRE, Answer, Event, Ledger, Model

WRONGFUL_ROLLBACK = "a rollback has begun without an operator, although the pivot may have an effect"
WRONGFUL_REFUND = (
    "an earlier step is undone while the pivot may have an effect, and no operator has decided that"
)
SILENT_STOP = "a saga that needs an operator counts as running"
EARLY_STOP = "a saga counts as unfinished while one of its calls can still take effect"
SECOND_BILL = "a later step took effect twice"
FALSE_COMMIT = "a saga is sealed without the effect of one of its steps"

_WITHDRAW, _DEPOSIT = 1, 2
_BILLS = (3, 4)
"""The step, and the new one that calls it again. That one always succeeds, which keeps the search small."""


def _key(step: int) -> str:
    return f"'workflow/run/step#{step}'"


def _begin(step: int, run: int = 1) -> str:
    options = json.dumps({"origin": {"run_id": f"run {run}"}})
    request = f"'request {min(step, _BILLS[0])}', '{{}}', {FAR_FUTURE_SECONDS}, 'run {run}'"
    return f"begin('{SAGA}', 0, {_key(step)}, '{{{step}}}', 'tool', 1, 'never', {request}, null, '{options}')"


def _finish(step: int, outcome: str, attempt: int = 1) -> str:
    result = "'1', true" if outcome == "applied" else "null, true"
    return f"finish('{SAGA}', {_key(step)}, '{{{step}}}', {attempt}, '{outcome}', {result}, false, 0, null, '{{}}')"


def _fence(step: int, epoch: int = 0) -> str:
    return f"fence('{SAGA}', {epoch}, {_key(step)}, '{{{step}}}', '{{}}')"


def _settle(step: int, verdict: str, epoch: int = 0) -> str:
    result = "'1'" if verdict == "applied" else "null"
    return f"settle('{SAGA}', {epoch}, {_key(step)}, '{verdict}', {result}, null, '{{}}') from {_fence(step, epoch)}"


def _resolve(step: int, verdict: str, epoch: int = 0) -> str:
    result = "'1'" if verdict == "confirm" else "null"
    return f"resolve('{SAGA}', {epoch}, {_key(step)}, '{verdict}', 'anna', 'why', {result}, null, null, '{{}}', '{{}}')"


def _undo(step: int, epoch: int, *, whole: bool, options: str = "{}") -> str:
    return f"undo_begin('{SAGA}', {epoch}, {_key(step)}, '{{{step}}}', 0, {whole}, '{options}')"


_ANNOUNCE = f"declare_pivot('{SAGA}', 0, {_key(_DEPOSIT)}, standing_keys_digest('{SAGA}'))"
_SEAL = f"seal('{SAGA}', 0, standing_keys_digest('{SAGA}'))"
_STOP = f"stop_saga('{SAGA}')"
_WITHDRAWN = [_begin(_WITHDRAW), _finish(_WITHDRAW, "applied")]


def _step(name: str, call: str | None, world: Any, when: str | None = None, **changes: Any) -> Event:
    """An event that changes the world if the ledger's answer is `when`, or without that if it does not raise."""

    def apply(answer: Answer) -> Any:
        is_accepted = answer.get("answer") == when if when else "raised" not in answer
        return world._replace(**changes) if is_accepted else world

    return Event(name, call, apply)


# Around the pivot -----------------------------------------------------------------------------------------------------


class _Transfer(NamedTuple):
    """A deposit `is_late` if it took effect after its deadline. The ledger cannot know that before it reports."""

    is_announced: bool = False
    attempt: str | None = None
    """`in flight`, `overdue` or `reported`."""
    is_deposited: bool = False
    is_late: bool = False
    is_undo_requested: bool = False
    is_waived: bool = False
    is_retry_requested: bool = False
    has_stopped: bool = False
    is_refunding: bool = False

    @property
    def may_be_deposited(self) -> bool:
        is_unknowable = self.is_late and self.attempt != "reported"
        return self.attempt == "in flight" or (self.is_deposited and not is_unknowable)


def _list_deposit_events(world: _Transfer, ledger: Ledger) -> Iterator[Event]:
    if not world.is_announced:
        yield _step("the pivot is announced", _ANNOUNCE, world, "sealed", is_announced=True)
    elif not world.attempt:
        yield _step("the pivot begins", _begin(_DEPOSIT), world, "go", attempt="in flight", has_stopped=False)
    if world.attempt == "in flight":
        yield _step("its deadline passes", EXPIRE, world, attempt="overdue")
    if world.attempt in ("in flight", "overdue"):
        if not (world.is_deposited or "undone" in ledger.steps):
            yield _step("it takes effect", None, world, is_deposited=True, is_late=world.attempt == "overdue")
        outcome = "applied" if world.is_deposited or "undone" in ledger.steps else "refused"
        yield _step(f"it reports {outcome}", _finish(_DEPOSIT, outcome), world, attempt="reported")
    if ledger.steps[1:] in (("intended",), ("in_doubt",)):
        for verdict in ("in_doubt", "applied" if world.is_deposited else "absent"):
            yield _step(f"it is settled as {verdict}", _settle(_DEPOSIT, verdict, ledger.epoch), world)


def _list_transfer_events(world: _Transfer, ledger: Ledger) -> Iterator[Event]:
    if world.is_refunding:
        return
    yield from _list_deposit_events(world, ledger)
    epoch, truth = ledger.epoch, "confirm" if world.is_deposited else "absent"
    if ledger.steps[1:] in (("in_doubt",), ("stuck",)):
        yield _step(f"the operator says {truth}", _resolve(_DEPOSIT, truth, epoch), world)
        yield _step(
            "the operator waives it", _resolve(_DEPOSIT, "waive", epoch), world, "resolved", is_waived=True
        )
    if ledger.steps[0] == "stuck":
        retry = _resolve(_WITHDRAW, "retry", epoch)
        yield _step("the operator retries the refund", retry, world, "resolved", is_retry_requested=True)
    if ledger.state == "open":
        claim = f"claim('{SAGA}', 0, 'undo', 'unfinished', 'why', '{{}}', null, '%s')"
        yield _step("the sweeper claims", claim % "{}", world)
        yield _step(
            "the operator claims", claim % '{"who": "anna"}', world, "claimed", is_undo_requested=True
        )
        yield _step("the workflow unwinds", f"open_unwind('{SAGA}', 0, 10, '{{}}', '{{}}')", world)
        yield _step(
            "the sweeper stops the saga",
            _STOP,
            world,
            has_stopped=bool(ledger.pivot) and "intended" not in ledger.steps,
        )
    if ledger.steps[1:] == ("applied",):
        yield _step("its undo is given up", f"give_up('{SAGA}', {epoch}, {_key(_DEPOSIT)}, 'why')", world)
        undone = f"""undo_finish('{SAGA}', {_key(_DEPOSIT)}, 1, 'undone', '{{"grade": "exact"}}', null)"""
        begun = f"{_undo(_DEPOSIT, epoch, whole=False)} as begun where begun ->> 'answer' = 'go'"
        yield Event(
            "it is undone",
            f"coalesce((select {undone} from {begun}), '{{}}')",
            lambda answer: world._replace(is_deposited=world.is_deposited and not answer),
        )
    for name, whole, options in (
        ("in a rollback", True, "{}"),
        ("by the reconciliation", False, "{}"),
        ("in a savepoint", False, '{"reason": {"kind": "failed"}}'),
    ):
        refund = _undo(_WITHDRAW, epoch, whole=whole, options=options)
        yield _step(f"a refund {name}", refund, world, "go", is_refunding=True)


def _check_transfer(world: _Transfer, ledger: Ledger) -> Iterator[str]:
    is_decided = world.is_waived and (world.is_undo_requested or world.is_retry_requested)
    if world.is_refunding and world.may_be_deposited and not is_decided:
        yield WRONGFUL_REFUND
    is_rolling_back = ledger.state in ("unwinding", "closed") and not world.is_undo_requested
    if is_rolling_back and world.may_be_deposited and not world.is_late:
        yield WRONGFUL_ROLLBACK
    if ledger.pivot and (world.has_stopped or "in_doubt" in ledger.steps) and ledger.status == "running":
        yield SILENT_STOP


AROUND_THE_PIVOT = Model(_WITHDRAWN, _Transfer(), _list_transfer_events, _check_transfer)


# Past the pivot -------------------------------------------------------------------------------------------------------


class _Attempt(NamedTuple):
    step: int
    number: int
    run: int


class _Billing(NamedTuple):
    """The workflow's `next_call` concerns `step`. An activity of the earlier run may still begin `stray_step`."""

    run: int = 1
    step: int = _BILLS[0]
    next_call: str | None = "begin"
    stray_step: int | None = None
    running: frozenset[_Attempt] = frozenset()
    billed: tuple[int, ...] = ()
    is_swept: bool = False


def _start_attempt(world: _Billing, step: int, run: int, answer: Answer) -> _Billing:
    if answer.get("answer") != "go":
        return world
    return world._replace(running=world.running | {_Attempt(step, answer["attempt"], run)})


def _follow_request(world: _Billing, answer: Answer) -> _Billing | None:
    if answer.get("state") == "granted":
        return world._replace(step=world.step + 1, next_call="begin") if world.step < _BILLS[-1] else None
    return world._replace(next_call={"waiting": "wait", "used": "seal"}.get(answer.get("state")))


def _list_workflow_events(world: _Billing, ledger: Ledger) -> Iterator[Event]:
    step, run, name = world.step, world.run, f"run {world.run}"

    def after_begin(answer: Answer) -> _Billing:
        next_call = "seal" if answer.get("answer") == "replay" else "settle"
        return _start_attempt(world, step, run, answer)._replace(next_call=next_call)

    def after_settle(answer: Answer) -> _Billing:
        return world._replace(next_call={"applied": "seal", "absent": "ask"}.get(answer["state"], "settle"))

    match world.next_call:
        case "begin":
            yield Event(f"{name} begins step {step}", _begin(step, run), after_begin)
        case "settle" if step == _BILLS[0] or not world.running:
            yield Event(f"{name} settles step {step}", _settle(step, "in_doubt"), after_settle)
        case "ask" | "wait":
            request = f"'run {run}', 'again', 1, {FAR_FUTURE_SECONDS}, '{{}}', '{{\"failed_at\": [{step}]}}'"
            ask = f"ask('{SAGA}', 0, {_key(step)}, {request})"
            yield Event(f"{name} asks about step {step}", ask, lambda answer: _follow_request(world, answer))
        case "seal":
            yield _step(f"{name} seals", _SEAL, world, next_call=None)
        case None if run == 1:
            yield _step("the sweeper stops the saga", _STOP, world, is_swept="intended" not in ledger.steps)


def _list_attempt_events(world: _Billing, attempt: _Attempt) -> Iterator[Event]:
    step, ended = attempt.step, world._replace(running=world.running - {attempt})
    is_awaited = (world.run, world.step, world.next_call) == (attempt.run, step, "settle")
    failed, billed = ended._replace(next_call="ask") if is_awaited else ended, (*world.billed, step)
    yield _step(f"step {step} succeeds", _finish(step, "applied", attempt.number), ended, billed=billed)
    if step != _BILLS[0]:
        return
    yield _step(f"step {step} is declined", _finish(step, "refused", attempt.number), failed)
    if len(world.running) == 1:
        yield _step(f"step {step} loses its response", EXPIRE, ended, billed=billed)
        yield _step(f"step {step} loses its request", EXPIRE, ended)


def _list_decisions(world: _Billing, ledger: Ledger) -> Iterator[Event]:
    for step, state in zip(_BILLS, ledger.steps[2:], strict=False):
        if state == "in_doubt":
            truth = "confirm" if step in world.billed else "absent"
            yield _step(f"the operator says {truth} of step {step}", _resolve(step, truth), world)
        if state == "absent" and not world.billed:
            manual = _resolve(step, "confirm")
            yield _step(f"the operator does step {step} manually", manual, world, "resolved", billed=(step,))
    for verdict in ("approve", "reject") if world.next_call == "wait" else ():
        decision = f"'again', '{verdict}', 'anna', 'why', 'decision {world.run}', '{{\"who\": \"anna\"}}'"
        yield _step(
            f"the operator says {verdict}", f"decide('{SAGA}', 0, {_key(world.step)}, {decision})", world
        )


def _list_billing_events(world: _Billing, ledger: Ledger) -> Iterator[Event]:
    if ledger.state != "open":
        return
    yield from _list_workflow_events(world, ledger)
    yield from _list_decisions(world, ledger)
    for attempt in sorted(world.running):
        yield from _list_attempt_events(world, attempt)
    if stray := world.stray_step:
        rest = world._replace(stray_step=None)
        yield Event(
            f"run 1 still begins step {stray}",
            _begin(stray),
            lambda answer: _start_attempt(rest, stray, 1, answer),
        )
    if world.run == 1:
        yield _step("the workflow is terminated", None, world, next_call=None, step=_BILLS[0])
        stray = world.step if world.next_call == "begin" else None
        yield _step(
            "a reset", None, world, run=2, step=_BILLS[0], next_call="begin", stray_step=stray, is_swept=False
        )


def _check_billing(world: _Billing, ledger: Ledger) -> Iterator[str]:
    if len(world.billed) > 1:
        yield SECOND_BILL
    if ledger.state == "sealed" and not world.billed:
        yield FALSE_COMMIT
    if ledger.has_stopped and world.running and "in_doubt" not in ledger.steps:
        yield EARLY_STOP
    if ledger.status == "running" and ("in_doubt" in ledger.steps or (world.is_swept and world.run == 1)):
        yield SILENT_STOP


PAST_THE_PIVOT = Model(
    [*_WITHDRAWN, _ANNOUNCE, _begin(_DEPOSIT), _finish(_DEPOSIT, "applied")],
    _Billing(),
    _list_billing_events,
    _check_billing,
)
