"""A provider and the callers of one step: everything that can happen next, in any state.

The callers are honest but uncoordinated. Any of them may call the ledger at any moment, and only the ledger's answers
keep them apart. A request takes effect before its deadline or never, unless its worker is suspended: such an attempt is
*late*, and the ledger can know of it only once it reports.
"""

from collections.abc import Callable, Iterator
from functools import cache, partial
from typing import Any, NamedTuple

from rescind._core.protocol._keys import seal_digest
from tests.rescind.ledger.orders.database import EXPIRED_AT, FAR_FUTURE_SECONDS, KEY, SAGA

MAX_ATTEMPTS = 2

Answer = dict[str, Any]


class Attempt(NamedTuple):
    """A forward attempt that the ledger has admitted."""

    is_in_flight: bool = True
    """Its deadline has not passed, and it has not reported that it is over."""
    result: int | None = None
    """The effect that the provider returned."""
    was_found: bool = False
    is_late: bool = False
    report: str | None = None


class Undo(NamedTuple):
    """An undo attempt that the ledger has admitted, for the effect `result`."""

    result: int | None
    unproven: tuple[int, ...]
    is_in_flight: bool = True
    report: str | None = None


class Lookup(NamedTuple):
    """What a lookup saw after a fence. `overlaps` has the attempts that have been in flight since the fence."""

    epoch: int
    verdict: str
    result: int | None = None
    overlaps: frozenset[int] = frozenset()


class World(NamedTuple):
    """Everything outside the ledger. An effect is named after the attempt that created it."""

    repeat: str
    effects: frozenset[int] = frozenset()
    attempts: tuple[Attempt, ...] = ()
    undos: tuple[Undo, ...] = ()
    lookup: Lookup | None = None
    sealed_steps: int | None = None
    """The number of steps that the workflow listed in its accepted seal."""
    is_committed: bool = False
    claimant: str | None = None

    @property
    def epoch(self) -> int:
        return int(self.claimant is not None)

    def with_attempt(self, number: int, **changes: Any) -> World:
        return self._replace(attempts=_replace_item(self.attempts, number, changes))

    def with_undo(self, number: int, **changes: Any) -> World:
        return self._replace(undos=_replace_item(self.undos, number, changes))


def _replace_item(items: tuple[Any, ...], number: int, changes: dict[str, Any]) -> tuple[Any, ...]:
    return (*items[: number - 1], items[number - 1]._replace(**changes), *items[number:])


class Event(NamedTuple):
    """Something that happens. `apply` returns the next world for the ledger's answer, or None beyond the bounds.

    Events at the provider have no `function` or `call`, and reports have no `epoch`.
    """

    name: str
    apply: Callable[[World, Answer], World | None]
    function: str | None = None
    call: str | None = None
    epoch: int | None = None


def _call(
    name: str, apply: Callable[..., Any], function: str, arguments: str, epoch: int | None = None
) -> Event:
    leading = f"'{SAGA}'" if epoch is None else f"'{SAGA}', {epoch}"
    call = f"{function}({', '.join(filter(None, [leading, arguments]))})"
    return Event(f"{name} in the new epoch" if epoch else name, apply, function, call, epoch)


def _ignore(world: World, _: Answer) -> World:
    return world


def list_events(world: World) -> Iterator[Event]:
    if len(world.attempts) + len(world.undos) < 4:  # After two of each, only their reports follow.
        yield from _list_saga_events(world.repeat, world.epoch)
    for number, attempt in enumerate(world.attempts, 1):
        yield from _list_attempt_events(number, attempt)
    for number, undo in enumerate(world.undos, 1):
        yield from _list_undo_events(number, undo)
    if world.lookup:
        yield from _list_verdicts(world.lookup)


# Calls that can arrive at any moment ----------------------------------------------------------------------------------


@cache
def _list_saga_events(repeat: str, epoch: int) -> list[Event]:
    owner = f"coalesce((select owner from saga where id = '{SAGA}'), 'run')"
    step = f"'{KEY}', '{{1}}'"
    begin = f"{step}, 'tool', 1, '{repeat}', 'digest', '{{}}', {FAR_FUTURE_SECONDS}, %s, null, '{{}}'"
    events = [
        Event("every deadline passes", _expire, call="pg_temp.expire_deadlines()"),
        _call("begin", _begin, "begin_step", begin % owner, 0),
        _call("begin after a reset", _begin, "begin_step", begin % f"{owner} || ' reset'", 0),
        _call("seal with the step", partial(_seal, 1), "seal", f"'{seal_digest([KEY])}'", 0),
        _call("seal without the step", partial(_seal, 0), "seal", f"'{seal_digest([])}'", 0),
        _call("promote", _promote, "promote", "false"),
        _call("unwind", _ignore, "open_unwind", "10, '{}', '{}'", 0),
        _call(
            "undo to a savepoint",
            _begin_undo,
            "undo_begin",
            f"{step}, {FAR_FUTURE_SECONDS}, false, '{{}}'",
            0,
        ),
    ]
    for caller in range(epoch + 1):
        events += [
            _call("fence", partial(_look_up, caller), "fence", f"{step}, '{{}}'", caller),
            _call("undo", _begin_undo, "undo_begin", f"{step}, {FAR_FUTURE_SECONDS}, true, '{{}}'", caller),
        ]
    for who, extent in ("sweeper", "unfinished"), ("operator", "whole"):
        arguments = f"'{who}', '{extent}', 'why', '{{}}', null, '{{}}'"
        events += [_call(f"the {who} claims", partial(_claim, who), "claim", arguments, 0)] * (epoch == 0)
    # One call of each function suffices to show that the old epoch is rejected.
    return list({(event.function, event.epoch): event for event in events}.values()) if epoch else events


def _expire(world: World, _: Answer) -> World:
    return world._replace(
        attempts=tuple(attempt._replace(is_in_flight=False) for attempt in world.attempts),
        undos=tuple(undo._replace(is_in_flight=False) for undo in world.undos),
    )


def _begin(world: World, answer: Answer) -> World | None:
    if answer.get("answer") != "go":
        return world
    if len(world.attempts) == MAX_ATTEMPTS:
        return None
    found = min(world.effects, default=None) if answer["ask"] else None
    return world._replace(attempts=(*world.attempts, Attempt(result=found, was_found=found is not None)))


def _seal(steps: int, world: World, answer: Answer) -> World:
    is_first = answer.get("answer") == "sealed" and world.sealed_steps is None
    return world._replace(sealed_steps=steps) if is_first else world


def _promote(world: World, answer: Answer) -> World:
    return world._replace(is_committed=True) if answer["state"] == "committed" else world


def _claim(who: str, world: World, answer: Answer) -> World:
    if answer.get("answer") != "claimed":
        return world
    # Afterwards it matters only whether the takeover may undo a commit.
    return world._replace(claimant=who if world.is_committed else "sweeper", sealed_steps=None)


def _look_up(epoch: int, world: World, answer: Answer) -> World:
    if answer.get("state") not in ("intended", "in_doubt"):
        return world
    if answer["wait"]:  # Only a step without a lookup is settled before its deadline.
        return world._replace(lookup=Lookup(epoch, "in_doubt"))
    result = min(world.effects, default=None)
    return world._replace(lookup=Lookup(epoch, "applied" if result else "absent", result))


def _begin_undo(world: World, answer: Answer) -> World | None:
    if answer.get("answer") != "go":
        return world
    # The second undo is for a second effect, or it repeats the first undo of a step that had only one attempt.
    if len(world.undos) == 2 or (
        world.undos and world.undos[0].report != "undone" and len(world.attempts) > 1
    ):
        return None
    return world._replace(undos=(*world.undos, Undo(answer["result"], tuple(answer["unproven"]))))


# Settling -------------------------------------------------------------------------------------------------------------


@cache
def _list_verdicts(lookup: Lookup) -> list[Event]:
    fenced_at = EXPIRED_AT - 1 if lookup.overlaps else EXPIRED_AT + 1
    results = {lookup.verdict: f"'{lookup.result}'" if lookup.result else "null", "in_doubt": "null"}
    return [
        _call(
            f"settle {verdict}",
            _end_lookup,
            "settle",
            f"'{KEY}', '{verdict}', {result}, null, '{{\"fenced_at\": {fenced_at}}}'",
            lookup.epoch,
        )
        for verdict, result in results.items()
    ]


def _end_lookup(world: World, _: Answer) -> World:
    return world._replace(lookup=None)


# Forward attempts -----------------------------------------------------------------------------------------------------


@cache
def _list_attempt_events(number: int, attempt: Attempt) -> list[Event]:
    events = []
    can_act = attempt.report is None or (attempt.report == "unknown" and attempt.is_in_flight)
    if attempt.result is None and can_act:
        events.append(Event(f"attempt {number} takes effect", partial(_take_effect, number)))
    if attempt.report is None:
        outcomes = ["applied", "unknown"] if attempt.result else ["nothing", "refused", "unknown"]
    else:  # The report is sent again, because its response was lost.
        outcomes = ["applied"] if attempt.report == "applied" else []
    for outcome in outcomes:
        result = (
            f"'{attempt.result}', true, {attempt.was_found}" if outcome == "applied" else "null, true, false"
        )
        late = FAR_FUTURE_SECONDS if outcome == "unknown" else 0
        arguments = f"'{KEY}', '{{1}}', {number}, '{outcome}', {result}, {late}, null, '{{}}'"
        name = f"attempt {number} reports {outcome}" + " again" * bool(attempt.report)
        events.append(_call(name, partial(_report_attempt, number, outcome), "finish", arguments))
    return events


def _take_effect(number: int, world: World, _: Answer) -> World:
    """A provider with keys returns the key's effect, and forgets the key when that effect is undone."""
    result = min(world.effects, default=number) if world.repeat == "deduplicated" else number
    attempt = world.attempts[number - 1]
    is_late = attempt.is_late or not attempt.is_in_flight
    return world._replace(effects=world.effects | {result}).with_attempt(
        number, result=result, is_late=is_late
    )


def _report_attempt(number: int, outcome: str, world: World, _: Answer) -> World:
    is_unknown, attempt = outcome == "unknown", world.attempts[number - 1]
    if outcome == "applied" and not attempt.report and world.repeat == "deduplicated":
        # Nothing shows whether this effect came before or after an earlier compensation.
        world = world._replace(undos=tuple(undo._replace(result=None) for undo in world.undos))
    if world.lookup and world.lookup.verdict == "absent":
        overlaps = world.lookup.overlaps | {number} if is_unknown else world.lookup.overlaps - {number}
        world = world._replace(lookup=world.lookup._replace(overlaps=overlaps))
    is_late = attempt.is_late or (is_unknown and not attempt.is_in_flight and attempt.result is None)
    report = "nothing" if outcome == "refused" else outcome
    return world.with_attempt(number, report=report, is_in_flight=is_unknown, is_late=is_late)


# Undo attempts --------------------------------------------------------------------------------------------------------


@cache
def _list_undo_events(number: int, undo: Undo) -> list[Event]:
    endings = {
        None: [("undone", True), ("failed", True), ("failed", False), ("conflict", False)],
        "undone": [("undone", False)],
    }
    events = []
    for outcome, takes_effect in endings.get(undo.report, []):
        restoration = """'{"grade": "exact"}'""" if outcome == "undone" else "null"
        name = f"undo {number} {'takes effect and ' * takes_effect}reports {outcome}{' again' * bool(undo.report)}"
        arguments = f"'{KEY}', {number}, '{outcome}', {restoration}, null"
        events.append(
            _call(name, partial(_end_undo, number, outcome, takes_effect), "undo_finish", arguments)
        )
    return events


def _end_undo(number: int, outcome: str, takes_effect: bool, world: World, _: Answer) -> World:
    """The worker's verification also removes the effects of the attempts that the ledger named as unproven."""
    undo = world.undos[number - 1]
    if takes_effect:
        removed = world.effects if world.repeat == "deduplicated" else {undo.result, *undo.unproven}
        world = world._replace(effects=world.effects - removed)
    if takes_effect and world.lookup and world.lookup.verdict == "applied":
        # This lookup is stale. The step can await a verdict again only if one of these attempts gets a later deadline.
        world = world._replace(lookup=world.lookup._replace(overlaps=frozenset(undo.unproven)))
    report = "undone" if outcome == "undone" else "failed"
    return world.with_undo(number, report=report, is_in_flight=False, unproven=())
