"""Draws a trial's orders and disruptions from a seed. The timing of real processes decides what each of them hits."""

import random
from collections.abc import Iterator
from dataclasses import dataclass, replace
from typing import Literal

from tests.system.field.proxy import Fault

PROVIDERS = ("stock", "address", "payment", "label")
"""In the order of the saga's steps: PostgreSQL, MongoDB, MySQL and S3."""

SERVERS = ("temporal", "ledger", *PROVIDERS)
WORKERS = ("worker-1", "worker-2")
LINK_FAULTS = ("cut", "hold", "slow", "mute")
INTERRUPTIONS = ("cancel", "terminate", "reset")

ORDERS_PER_SECOND = 1.5
LONG_OUTAGE_SECONDS = 100
"""With the server's restart, this stays under two minutes."""

_SHARED_CUSTOMERS = 8
_WRITE_FAULTS = (
    Fault(loses="response"),
    Fault(loses="response"),
    Fault(loses="request"),
    Fault(late_seconds=5),
    Fault(late_seconds=20),
)


@dataclass(frozen=True)
class Order:
    """One saga, and the faults that are aimed at it.

    Attributes:
        name: The workflow ID, in the form by which the field trial's proxy recognizes a write.
        customer: Whose address the order sets.
        ending: It ships, the card is declined, the courier refuses the label, or the workflow fails at the end.
        has_pivot: Whether the payment is its pivot.
        write_fault: A provider, and what happens to the order's call or compensation there, if anything.
        interruption: One of `INTERRUPTIONS`. It comes `delay` seconds after that write was sent.
    """

    name: str
    customer: str
    ending: Literal["ship", "decline", "refuse", "fail"] = "ship"
    has_pivot: bool = False
    write_fault: tuple[str, Fault] = ("stock", Fault())
    interruption: str | None = None
    delay: float = 0

    @property
    def is_stopped(self) -> bool:
        """Whether an operator tries to end its workflow."""
        return self.interruption in ("cancel", "terminate")


@dataclass(frozen=True)
class Disruption:
    """A fault of a server, of a worker, or of the links between some workers and a server."""

    at: float
    kind: str
    seconds: float = 0
    server: str | None = None
    workers: tuple[str, ...] = ()


@dataclass(frozen=True)
class Schedule:
    """The orders start at `ORDERS_PER_SECOND`, and each disruption at its own time."""

    orders: list[Order]
    disruptions: list[Disruption]

    def without_shared_customers(self) -> Schedule:
        """Return the same schedule for a saga that has no locks."""
        orders = [replace(order, customer=f"customer-{n}") for n, order in enumerate(self.orders)]
        return replace(self, orders=orders)


def name_order(number: int) -> str:
    return f"usr{number:06}a"


def draw_schedule(seed: int, sagas: int) -> Schedule:
    """Return `sagas` orders, one long outage of a provider, and a shorter disruption about every seven seconds."""
    rng, seconds = random.Random(seed), sagas / ORDERS_PER_SECOND
    orders = [_draw_order(number, rng) for number in range(sagas)]
    outage = Disruption(0.4 * seconds, "crash", LONG_OUTAGE_SECONDS, PROVIDERS[seed % len(PROVIDERS)])
    # The disruptions also hit the backlog that the outage releases.
    end = max(seconds, outage.at + outage.seconds + 10)
    disruptions, at = [outage], 3.0
    for disruption in _deal_disruptions(rng, outage):
        if at > end:
            break
        disruptions.append(replace(disruption, at=at))
        at += rng.uniform(2, 12)
    return Schedule(orders, disruptions)


def _draw_order(number: int, rng: random.Random) -> Order:
    has_pivot = rng.random() < 0.2
    # An unfinished saga keeps its locks until an operator acts, and the trial has no operator.
    is_shared = not has_pivot and rng.random() < 0.3
    customer = f"shared-{rng.randrange(_SHARED_CUSTOMERS)}" if is_shared else f"customer-{number}"
    ending = rng.choice(["ship"] * 7 + ["decline", "fail", "decline" if has_pivot else "refuse"])
    # The order's own faults wait for one of its writes. During an outage, a timer would find most orders at one step.
    fault = rng.choice(_WRITE_FAULTS) if rng.random() < 0.35 else Fault()
    reached = {"decline": PROVIDERS[:2], "refuse": PROVIDERS[:3]}.get(ending, PROVIDERS)
    is_undone = ending == "decline" or (ending != "ship" and not has_pivot)
    write_fault = rng.choice(reached), replace(fault, write=rng.choice([1, 2]) if is_undone else 1)
    interruption = rng.choice(INTERRUPTIONS) if rng.random() < 0.24 else None
    delay = rng.choice([0, rng.uniform(0, 3 if interruption == "reset" else 0.5)])
    return Order(name_order(number), customer, ending, has_pivot, write_fault, interruption, delay)


def _deal_disruptions(rng: random.Random, outage: Disruption) -> Iterator[Disruption]:
    """Yield shuffled decks, so that a short trial has every kind of disruption too.

    A pause outlasts an activity's timeout, but not the provider delay after it. A worker that is suspended for longer
    can repeat a payment, which is a documented limit. For the same reason, no link holds a request for 30 seconds.
    """
    other_providers = [name for name in PROVIDERS if name != outage.server]

    def disrupt_worker(kind: str, seconds: float = 0) -> Disruption:
        return Disruption(0, kind, seconds, workers=(rng.choice(WORKERS),))

    def disrupt_links(kind: str) -> Disruption:
        workers = rng.choice([WORKERS[:1], WORKERS[1:], WORKERS])
        return Disruption(0, kind, rng.choice([3, 10, 25]), rng.choice(SERVERS), workers)

    while True:
        deck = [
            *map(disrupt_worker, ("kill", "kill", "restart")),
            disrupt_worker("pause", rng.choice([5, 15, 35])),
            Disruption(0, "crash", rng.choice([1, 5]), "temporal"),
            Disruption(0, "crash", rng.choice([1, 5, 15]), "ledger"),
            Disruption(0, "crash", rng.choice([1, 5, 30]), rng.choice(other_providers)),
            *map(disrupt_links, LINK_FAULTS * 2),
        ]
        rng.shuffle(deck)
        yield from deck
