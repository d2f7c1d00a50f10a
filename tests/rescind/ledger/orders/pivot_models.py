"""Two small models of a transfer whose deposit is its pivot, and what must hold in each of their states.

In `AROUND_THE_PIVOT`, the workflow, the sweeper and an operator may make any call at any moment. In `PAST_THE_PIVOT`, a
workflow bills a fee, and can be terminated or reset at any moment. Lookups and operators tell the truth.
"""

from collections.abc import Iterator
from typing import NamedTuple

from tests.rescind.ledger.orders.database import SAGA
from tests.rescind.ledger.orders.pivot_calls import BILLS, DEPOSIT, WITHDRAW, Calls
from tests.rescind.ledger.orders.pivot_search import EXPIRE, Answer, Event, Ledger, Model, build_event
from tests.support.exemptions import Exemption

WRONGFUL_ROLLBACK = "a rollback has begun without an operator, although the pivot may have an effect"
WRONGFUL_REFUND = (
    "an earlier step is undone while the pivot may have an effect, and no operator has decided that"
)
SILENT_STOP = "a saga that needs an operator counts as running"
EARLY_STOP = "a saga counts as unfinished while one of its calls can still take effect"
SECOND_BILL = "a later step took effect twice"
FALSE_COMMIT = "a saga is sealed without the effect of one of its steps"

_CALLS = Calls(SAGA)


# Around the pivot -----------------------------------------------------------------------------------------------------


class Transfer(NamedTuple):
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


def _list_deposit_events(world: Transfer, ledger: Ledger, calls: Calls) -> Iterator[Event]:
    if not world.is_announced:
        yield build_event("the pivot is announced", calls.announce, world, "sealed", is_announced=True)
    elif not world.attempt:
        yield build_event(
            "the pivot begins", calls.begin(DEPOSIT), world, "go", attempt="in flight", has_stopped=False
        )
    if world.attempt == "in flight":
        yield build_event("its deadline passes", EXPIRE, world, attempt="overdue")
    if world.attempt in ("in flight", "overdue"):
        if not (world.is_deposited or "undone" in ledger.steps):
            yield build_event(
                "it takes effect", None, world, is_deposited=True, is_late=world.attempt == "overdue"
            )
        outcome = "applied" if world.is_deposited or "undone" in ledger.steps else "refused"
        yield build_event(f"it reports {outcome}", calls.finish(DEPOSIT, outcome), world, attempt="reported")
    if ledger.steps[1:] in (("intended",), ("in_doubt",)):
        for verdict in ("in_doubt", "applied" if world.is_deposited else "absent"):
            yield build_event(
                f"it is settled as {verdict}", calls.settle(DEPOSIT, verdict, ledger.epoch), world
            )


def list_transfer_events(world: Transfer, ledger: Ledger, calls: Calls = _CALLS) -> Iterator[Event]:
    if world.is_refunding:
        return
    yield from _list_deposit_events(world, ledger, calls)
    epoch, truth = ledger.epoch, "confirm" if world.is_deposited else "absent"
    if ledger.steps[1:] in (("in_doubt",), ("stuck",)):
        yield build_event(f"the operator says {truth}", calls.resolve(DEPOSIT, truth, epoch), world)
        yield build_event(
            "the operator waives it",
            calls.resolve(DEPOSIT, "waive", epoch),
            world,
            "resolved",
            is_waived=True,
        )
    if ledger.steps[0] == "stuck":
        retry = calls.resolve(WITHDRAW, "retry", epoch)
        yield build_event(
            "the operator retries the refund", retry, world, "resolved", is_retry_requested=True
        )
    if ledger.state == "open":
        yield build_event("the sweeper claims", calls.claim(), world)
        yield build_event(
            "the operator claims", calls.claim(who="anna"), world, "claimed", is_undo_requested=True
        )
        yield build_event("the workflow unwinds", calls.unwind, world)
        yield build_event(
            "the sweeper stops the saga",
            calls.stop,
            world,
            has_stopped=bool(ledger.pivot) and "intended" not in ledger.steps,
        )
    if ledger.steps[1:] == ("applied",):
        yield build_event(
            "its undo is given up", calls.about("give_up", DEPOSIT, "'why'", epoch=epoch), world
        )
        undone = calls.finish_undo(DEPOSIT)
        begun = f"{calls.undo(DEPOSIT, epoch, whole=False)} as begun where begun ->> 'answer' = 'go'"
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
        refund = calls.undo(WITHDRAW, epoch, whole=whole, options=options)
        yield build_event(f"a refund {name}", refund, world, "go", is_refunding=True)


def check_transfer(world: Transfer, ledger: Ledger) -> Iterator[str]:
    is_decided = world.is_waived and (world.is_undo_requested or world.is_retry_requested)
    if world.is_refunding and world.may_be_deposited and not is_decided:
        yield WRONGFUL_REFUND
    elif world.is_refunding and world.is_deposited and not is_decided:
        Exemption.LATE_WORKER.excuse((world, ledger))
    is_rolling_back = ledger.state in ("unwinding", "closed") and not world.is_undo_requested
    if is_rolling_back and world.may_be_deposited and not world.is_late:
        yield WRONGFUL_ROLLBACK
    elif is_rolling_back and world.is_deposited:
        Exemption.LATE_WORKER.excuse((world, ledger))
    if ledger.pivot and (world.has_stopped or "in_doubt" in ledger.steps) and ledger.status == "running":
        yield SILENT_STOP


AROUND_THE_PIVOT = Model(_CALLS.apply(WITHDRAW), Transfer(), list_transfer_events, check_transfer)


# Past the pivot -------------------------------------------------------------------------------------------------------


class _Attempt(NamedTuple):
    step: int
    number: int
    run: int


class _Billing(NamedTuple):
    """The workflow's `next_call` concerns `step`. An activity of the earlier run may still begin `stray_step`."""

    run: int = 1
    step: int = BILLS[0]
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
        return world._replace(step=world.step + 1, next_call="begin") if world.step < BILLS[-1] else None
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
            yield Event(f"{name} begins step {step}", _CALLS.begin(step, run), after_begin)
        case "settle" if step == BILLS[0] or not world.running:
            yield Event(f"{name} settles step {step}", _CALLS.settle(step, "in_doubt"), after_settle)
        case "ask" | "wait":
            ask = _CALLS.ask(step, run)
            yield Event(f"{name} asks about step {step}", ask, lambda answer: _follow_request(world, answer))
        case "seal":
            yield build_event(f"{name} seals", _CALLS.seal, world, next_call=None)
        case None if run == 1:
            yield build_event(
                "the sweeper stops the saga", _CALLS.stop, world, is_swept="intended" not in ledger.steps
            )


def _list_attempt_events(world: _Billing, attempt: _Attempt) -> Iterator[Event]:
    step, ended = attempt.step, world._replace(running=world.running - {attempt})
    is_awaited = (world.run, world.step, world.next_call) == (attempt.run, step, "settle")
    failed, billed = ended._replace(next_call="ask") if is_awaited else ended, (*world.billed, step)
    yield build_event(
        f"step {step} succeeds", _CALLS.finish(step, "applied", attempt.number), ended, billed=billed
    )
    if step != BILLS[0]:
        return
    yield build_event(f"step {step} is declined", _CALLS.finish(step, "refused", attempt.number), failed)
    if len(world.running) == 1:
        yield build_event(f"step {step} loses its response", EXPIRE, ended, billed=billed)
        yield build_event(f"step {step} loses its request", EXPIRE, ended)


def _list_decisions(world: _Billing, ledger: Ledger) -> Iterator[Event]:
    for step, state in zip(BILLS, ledger.steps[2:], strict=False):
        if state == "in_doubt":
            truth = "confirm" if step in world.billed else "absent"
            yield build_event(f"the operator says {truth} of step {step}", _CALLS.resolve(step, truth), world)
        if state == "absent" and not world.billed:
            manual = _CALLS.resolve(step, "confirm")
            yield build_event(
                f"the operator does step {step} manually", manual, world, "resolved", billed=(step,)
            )
    for verdict in ("approve", "reject") if world.next_call == "wait" else ():
        yield build_event(
            f"the operator says {verdict}", _CALLS.decide(world.step, verdict, world.run), world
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
            _CALLS.begin(stray),
            lambda answer: _start_attempt(rest, stray, 1, answer),
        )
    if world.run == 1:
        yield build_event("the workflow is terminated", None, world, next_call=None, step=BILLS[0])
        stray = world.step if world.next_call == "begin" else None
        yield build_event(
            "a reset", None, world, run=2, step=BILLS[0], next_call="begin", stray_step=stray, is_swept=False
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
    [*_CALLS.apply(WITHDRAW), _CALLS.announce, _CALLS.begin(DEPOSIT), _CALLS.finish(DEPOSIT, "applied")],
    _Billing(),
    _list_billing_events,
    _check_billing,
)
