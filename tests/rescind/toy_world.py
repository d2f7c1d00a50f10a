"""A fake provider with a call log and scripted faults, and the tools that use it."""

import asyncio
import sys
from collections import defaultdict
from dataclasses import dataclass, field
from datetime import timedelta
from typing import Any, Literal, NoReturn

from pydantic import BaseModel, JsonValue
from temporalio import activity

from rescind import (
    Absent,
    Applied,
    Call,
    Receipt,
    Repeat,
    Request,
    Restoration,
    Result,
    Retries,
    Risk,
    Tool,
    Unknown,
    remember,
)
from rescind.evidence import Conflict, NothingHappened, Refused

Behaviour = Literal[
    "ok",
    "refuse",
    "refuse_at_length",
    "refuse_in_silence",
    "not_now",
    "later",
    "lose_reply",
    "crash",
    "hang",
    "garbage",
    "huge",
    "large",
    "held",
    "held_refusal",
    "conflict",
    "fail",
    "scratch",
    "bug",
    "half_way",
    "odd",
    "exit",
    "cut_off",
    "ring",
    "find_nothing",
    "several",
]
"""The scripted behaviour of the next call.

- `held` waits before its effect until the test calls `World.release`. `held_refusal` then rejects the call.
- `lose_reply` takes effect and raises, and `hang` takes effect and never returns.
- `not_now` and `later` reject the call for 0.1 s and 10 s.
- `scratch` makes an undo leave residue; `several` makes it fail with several errors.
- `half_way` heartbeats its progress, logs the previous attempt's, and fails. A lookup finds a partial effect.
- `exit`, `cut_off`, `ring` and `find_nothing` take effect and raise something other than a provider error.
"""


@dataclass
class World:
    """The fake provider: named things with the key of the call that created each, and a call log.

    Tools use only its methods, so it can live in another process.
    """

    things: dict[str, str] = field(default_factory=dict[str, str])
    log: list[str] = field(default_factory=list[str])
    plan: defaultdict[str, list[Behaviour]] = field(default_factory=lambda: defaultdict(list))
    makes: defaultdict[str, int] = field(default_factory=lambda: defaultdict(int))
    keys: defaultdict[str, set[str]] = field(default_factory=lambda: defaultdict(set))
    released: set[str] = field(default_factory=set[str])
    name: str = ""

    def next(self, call: str) -> Behaviour:
        """Pop the scripted behaviour for this call."""
        self.log.append(call)
        planned = self.plan[call]
        return planned.pop(0) if planned else "ok"

    def release(self, *calls: str) -> None:
        """Let the `held` attempts of these calls continue, now and later."""
        self.released.update(calls)

    def is_released(self, call: str) -> bool:
        """Return whether a `held` attempt of this call may continue."""
        return call in self.released

    def plans(self, call: str) -> bool:
        """Return whether a behaviour is scripted for this call."""
        return bool(self.plan.get(call))

    def make(self, name: str, key: str) -> None:
        """Create and count a thing."""
        self.things[name] = key
        self.makes[name] += 1

    def used(self, name: str, key: str) -> None:
        """Record a call's idempotency key."""
        self.keys[name].add(key)

    def owner(self, name: str) -> str | None:
        """Return the key or other owner of a thing, or None if it does not exist."""
        return self.things.get(name)

    def take_away(self, name: str) -> None:
        """Delete a thing if it exists."""
        self.things.pop(name, None)

    def was_made(self, name: str) -> bool:
        """Return whether a thing was ever created, even if it was deleted since."""
        return self.makes[name] > 0

    def count(self) -> int:
        """How many things there are."""
        return len(self.things)


WORLDS: dict[str, World] = defaultdict(World)


class MakeThing(Request):
    """Make a thing in a world."""

    world: str
    name: str
    padding: str = ""


class Thing(Result):
    """The thing that was made."""

    name: str
    note: str = ""


class Seen(BaseModel):
    """Whether the thing was there before."""

    existed: bool


@activity.defn
async def make_thing(call: Call[MakeThing]) -> Thing:
    """Create the thing unless another caller has."""
    request, world = call.request, WORLDS[call.request.world]
    behaviour = world.next(f"make {request.name}")
    world.used(request.name, call.key)
    before = await remember(Seen(existed=world.owner(request.name) is not None))
    if before.existed:
        if world.owner(request.name) != "wanted":
            raise Conflict(f"{request.name} was there before")
        return Thing(name=request.name, changed=False)
    return await _make(world, request, call.key, behaviour)


async def wait_for_release(world: World, call: str) -> None:
    """Hold a call until the test releases it."""
    while not world.is_released(call):  # noqa: ASYNC110  (the world can live in another process)
        await asyncio.sleep(0.01)


def half_way(world: World, name: str) -> NoReturn:
    """Resume from the previous attempt's heartbeat, advance by one, and fail."""
    before = sum(activity.info().heartbeat_details)
    world.next(f"go on with {name} at {before}")
    activity.heartbeat(before + 1)
    raise NothingHappened("half-way")


def raise_scripted_bug(behaviour: Behaviour) -> None:
    """Raise a scripted programming error after the effect."""
    match behaviour:
        case "exit":  # as a command line does that is called as a function
            sys.exit("usage: make THING")
        case "cut_off":
            raise asyncio.CancelledError("its connection was closed")
        case "ring":
            lost = ConnectionResetError("the reply was lost")
            raise lost from lost
        case "find_nothing":
            next(iter([]))
        case _:
            pass


def _refuse(name: str, behaviour: Behaviour) -> NoReturn:
    if behaviour == "refuse_in_silence":
        raise Refused from TimeoutError()
    raise Refused(f"{name} is not allowed{'!' * (0 if behaviour == 'refuse' else 6_000_000)}")


async def _raise_before_effect(world: World, name: str, behaviour: Behaviour) -> None:
    """Raise if the call is scripted to fail before its effect."""
    if behaviour.startswith("refuse"):
        _refuse(name, behaviour)
    if behaviour in ("not_now", "later"):
        raise NothingHappened("come back later", retry_after=0.1 if behaviour == "not_now" else 10)
    if behaviour in ("fail", "bug"):
        raise (ConnectionResetError if behaviour == "fail" else AttributeError)("the provider is away")
    if behaviour == "half_way":
        half_way(world, name)


async def _make(world: World, request: MakeThing, key: str, behaviour: Behaviour) -> Thing:
    await _raise_before_effect(world, request.name, behaviour)
    if behaviour in ("held", "held_refusal"):
        await wait_for_release(world, f"make {request.name}")
        if behaviour == "held_refusal":
            raise Refused(f"{request.name} is declined")
        if world.owner(request.name) == key:  # the same call has come once more meanwhile
            return Thing(name=request.name, changed=False)
    world.make(request.name, key)
    raise_scripted_bug(behaviour)
    if behaviour == "lose_reply":
        raise ConnectionResetError("the reply was lost")
    if behaviour == "hang":
        await asyncio.sleep(60)
    if behaviour == "garbage":
        return {"nonsense": 1}  # type: ignore[return-value]
    if behaviour == "odd":  # a text that was cut within an emoji
        return Thing.model_construct(name=request.name, note="caf\ud83d")
    return Thing(name=request.name, note="x" * {"huge": 3_000_000, "large": 1_400_000}.get(behaviour, 0))


@activity.defn
async def unmake_thing(receipt: Receipt[MakeThing, Thing]) -> Restoration:
    """Delete the thing if this call still owns it."""
    request, world = receipt.call.request, WORLDS[receipt.call.request.world]
    behaviour = world.next(f"unmake {request.name}")
    world.used(f"undo {request.name}", receipt.call.undo_key)
    if behaviour == "held":
        await wait_for_release(world, f"unmake {request.name}")
    if behaviour == "fail":
        raise ConnectionResetError("the provider is away")
    if behaviour == "several":
        several = [
            Conflict(f"{request.name} is somebody else's now"),
            ConnectionResetError("the provider is away"),
        ]
        raise ExceptionGroup("unhandled errors in a TaskGroup", several)
    if behaviour == "refuse":
        raise Refused(f"it is too late to give {request.name} back")
    owner = world.owner(request.name)
    if owner is None:
        return Restoration.nothing("it was gone already")
    if owner != receipt.call.key or behaviour == "conflict":
        raise Conflict(f"{request.name} is somebody else's now")
    world.take_away(request.name)
    raise_scripted_bug(behaviour)
    if behaviour == "lose_reply":
        raise ConnectionResetError("the reply was lost")
    if behaviour == "scratch":
        return Restoration.residue(f"a scratch where {request.name} was")
    return Restoration.exact()


@activity.defn
async def find_thing(call: Call[MakeThing]) -> Applied[Thing] | Absent | Unknown:
    """Look up whether this call created the thing."""
    request, world = call.request, WORLDS[call.request.world]
    behaviour = world.next(f"find {request.name}")
    if behaviour == "fail":
        return Unknown(why="the register is closed")
    if behaviour == "lose_reply":
        raise ConnectionResetError("the register's reply was lost")
    if world.owner(request.name) == call.key:
        return Applied(result=Thing(name=request.name), partial=behaviour == "half_way")
    return Absent()


@activity.defn
async def may_be_made(call: Call[MakeThing]) -> None:
    """Check the precondition. The call is logged only if a behaviour is scripted for it."""
    request, world = call.request, WORLDS[call.request.world]
    if not world.plans(look := f"check {request.name}"):
        return
    match world.next(look):
        case "refuse":
            raise Refused(f"nobody wants {request.name} any more")
        case "hang":
            await asyncio.sleep(60)
        case "lose_reply":
            raise ConnectionResetError("the look was not answered")
        case _:
            pass


MAKE_THING = Tool(
    name="toy.make_thing",
    description="Make a thing; it is taken away again when the saga is undone.",
    forward=make_thing,
    compensate=unmake_thing,
    lookup=find_thing,
    check=may_be_made,
    is_reversible=True,
    quick=True,
    retries=Retries(tries=3, first_wait=timedelta(milliseconds=50)),
    undo_retries=Retries(tries=3, first_wait=timedelta(milliseconds=50)),
)


@activity.defn(name="make_thing_blind")
async def make_blind(call: Call[MakeThing]) -> Thing:
    """Create the thing at a provider without a lookup."""
    return await make_thing(call)


@activity.defn(name="unmake_thing_blind")
async def unmake_blind(receipt: Receipt[MakeThing, Thing]) -> Restoration:
    """Delete the thing if this call still owns it."""
    return await unmake_thing(receipt)


MAKE_BLIND = Tool(
    name="toy.make_blind",
    description="Make a thing at a provider that can't be asked what happened.",
    forward=make_blind,
    compensate=unmake_blind,
    is_reversible=True,
    quick=True,
    repeat=Repeat.NEVER,
    retries=Retries(tries=3, first_wait=timedelta(milliseconds=50)),
)


@activity.defn(name="make_thing_deduplicated")
async def make_deduplicated(call: Call[MakeThing]) -> Thing:
    """Create the thing at a provider that deduplicates by key and reports that in `changed`."""
    request, world = call.request, WORLDS[call.request.world]
    behaviour = world.next(f"make {request.name}")
    if world.owner(request.name) == call.key:
        return Thing(name=request.name, changed=False)
    return await _make(world, request, call.key, behaviour)


@activity.defn(name="unmake_thing_deduplicated")
async def unmake_deduplicated(receipt: Receipt[MakeThing, Thing]) -> Restoration:
    """Delete the thing if this call still owns it."""
    return await unmake_thing(receipt)


MAKE_DEDUPLICATED = Tool(
    name="toy.make_deduplicated",
    description="Make a thing at a provider that honours the key.",
    forward=make_deduplicated,
    compensate=unmake_deduplicated,
    check=may_be_made,
    is_reversible=True,
    quick=True,
    repeat=Repeat.DEDUPLICATED,
    retries=Retries(tries=3, first_wait=timedelta(milliseconds=50)),
)


@activity.defn(no_thread_cancel_exception=True)
def make_thing_in_thread(call: Call[MakeThing]) -> Thing:
    """Create the thing with a blocking client."""
    world = WORLDS[call.request.world]
    behaviour = world.next(f"make {call.request.name}")
    if behaviour == "held":
        asyncio.run(wait_for_release(world, f"make {call.request.name}"))
    if behaviour == "half_way":
        half_way(world, call.request.name)
    world.make(call.request.name, call.key)
    raise_scripted_bug(behaviour)
    return Thing(name=call.request.name)


@activity.defn(no_thread_cancel_exception=True)
def unmake_thing_in_thread(receipt: Receipt[MakeThing, Thing]) -> Restoration:
    """Delete the thing with a blocking client."""
    WORLDS[receipt.call.request.world].take_away(receipt.call.request.name)
    return Restoration.exact()


MAKE_IN_THREAD = Tool(
    name="toy.make_in_thread",
    description="Make a thing with a blocking client.",
    forward=make_thing_in_thread,
    compensate=unmake_thing_in_thread,
    is_reversible=True,
    quick=True,
)


@activity.defn(name="make_thing_dear")
async def make_dear(call: Call[MakeThing]) -> Thing:
    """Create a high-risk thing."""
    return await make_thing(call)


@activity.defn(name="unmake_thing_dear")
async def unmake_dear(receipt: Receipt[MakeThing, Thing]) -> Restoration:
    """Delete the thing if this call still owns it."""
    return await unmake_thing(receipt)


@activity.defn(name="find_thing_dear")
async def find_dear(call: Call[MakeThing]) -> Applied[Thing] | Absent | Unknown:
    """Look up whether this call created the thing."""
    return await find_thing(call)


MAKE_DEAR = Tool(
    name="toy.make_dear",
    description="Make a thing that much depends on; it can be taken away again.",
    forward=make_dear,
    compensate=unmake_dear,
    lookup=find_dear,
    is_reversible=True,
    quick=True,
    loses_if=("padding", "what was there"),
    risk=Risk.CRITICAL,
)


class Odd(Result):
    """A result that is not JSON-serializable."""

    name: str
    answer: JsonValue = None
    checksum: bytes = b""
    score: float = 0.0


UNSERIALIZABLE_VALUES: dict[str, dict[str, Any]] = {
    "half an emoji": {"answer": {"text": "caf\ud83d"}},
    "bytes": {"checksum": b"\xff\xfe\x00"},
    "not a number": {"score": float("nan")},
    "infinity": {"answer": [float("inf")]},
    "a huge number": {"answer": 10**5000},
}
"""The unserializable part of the result, by thing name."""


@activity.defn
async def make_odd(call: Call[MakeThing]) -> Odd:
    """Create the thing and return an unserializable result."""
    request, world = call.request, WORLDS[call.request.world]
    behaviour = world.next(f"make {request.name}")
    world.make(request.name, call.key)
    if behaviour == "lose_reply":
        raise ConnectionResetError("caf\ud83d")
    return Odd(name=request.name, **UNSERIALIZABLE_VALUES[request.name])


@activity.defn
async def unmake_odd(receipt: Receipt[MakeThing, Odd]) -> Restoration:
    """Delete the thing and return an unserializable detail."""
    WORLDS[receipt.call.request.world].take_away(receipt.call.request.name)
    return Restoration.equivalent("caf\ud83d")


@activity.defn
async def find_odd(call: Call[MakeThing]) -> Applied[Odd] | Absent:
    """Find the thing and return the same unserializable result."""
    request = call.request
    if WORLDS[request.world].owner(request.name) != call.key:
        return Absent()
    return Applied(result=Odd(name=request.name, **UNSERIALIZABLE_VALUES[request.name]))


MAKE_ODD = Tool(
    name="toy.make_odd",
    description="Make a thing at a provider whose answers can't be written as JSON.",
    forward=make_odd,
    compensate=unmake_odd,
    lookup=find_odd,
    is_reversible=True,
    quick=True,
    retries=Retries(tries=3, first_wait=timedelta(milliseconds=50)),
)


@activity.defn
async def tell_world(call: Call[MakeThing]) -> Thing:
    """Send an irreversible message."""
    world = WORLDS[call.request.world]
    return await _make(world, call.request, call.key, world.next(f"tell {call.request.name}"))


TELL_WORLD = Tool(
    name="toy.tell_world",
    description="Say something; it can't be unsaid.",
    forward=tell_world,
    check=may_be_made,
    risk=Risk.HIGH,
)


@activity.defn
async def shout(call: Call[MakeThing]) -> Thing:
    """Send an irreversible broadcast."""
    return await tell_world(call)


SHOUT = Tool(
    name="toy.shout",
    description="Say something to everybody; it can't be unsaid.",
    forward=shout,
    risk=Risk.CRITICAL,
)


@activity.defn
async def count_things(call: Call[MakeThing]) -> Thing:
    """Count the things."""
    return Thing(name=str(WORLDS[call.request.world].count()), changed=False)


COUNT_THINGS = Tool(
    name="toy.count_things", description="Count the things.", forward=count_things, read_only=True
)


@activity.defn(no_thread_cancel_exception=True)
def count_in_thread(call: Call[MakeThing]) -> Thing:
    """Count the things in a thread."""
    world = WORLDS[call.request.world]
    match world.next(f"count {call.request.name}"):
        case "fail":
            raise ConnectionResetError("the provider is away")
        case _:
            pass
    return Thing(name=str(world.count()), changed=False)


COUNT_IN_THREAD = Tool(
    name="toy.count_in_thread",
    description="Count the things.",
    forward=count_in_thread,
    read_only=True,
    retries=Retries(tries=3, first_wait=timedelta(milliseconds=50)),
)

TOOLS = [
    MAKE_THING,
    MAKE_BLIND,
    MAKE_DEDUPLICATED,
    MAKE_IN_THREAD,
    MAKE_DEAR,
    MAKE_ODD,
    TELL_WORLD,
    SHOUT,
    COUNT_THINGS,
    COUNT_IN_THREAD,
]
