"""Visits every reachable state once, breadth first, so that a violation comes with its shortest order of events."""

from dataclasses import dataclass, field

from tests.rescind.ledger.orders.database import Database, Rows
from tests.rescind.ledger.orders.guarantees import check_call, check_state
from tests.rescind.ledger.orders.model import World, list_events


@dataclass
class Search:
    """`violations` has the first order of events that breaks each guarantee. No order continues after a violation."""

    database: Database
    repeat: str
    violations: dict[str, list[str]] = field(default_factory=dict)

    def __post_init__(self) -> None:
        self.states = [(World(self.repeat), Rows())]
        self._numbers = {self.states[0]: 0}
        self._parents: list[tuple[int, str]] = [(0, "")]
        self._successors: list[list[int]] = []

    def run(self, *, until: str | None = None) -> None:
        """Visit all states, or stop once the guarantee `until` is broken."""
        while len(self._successors) < len(self.states) and until not in self.violations:
            self._successors.append(self._visit(len(self._successors)))

    def _visit(self, number: int) -> list[int]:
        world, rows = self.states[number]
        events, successors = list(list_events(world)), []
        self.database.run(rows, [event.call for event in events if event.call])
        for event in events:
            answer, after = rows.answers[event.call] if event.call else ({}, rows)
            broken = list(check_call(world, rows, event, answer, after)) if event.function else []
            state = event.apply(world, answer), after
            if state[0] and state not in self._numbers:
                broken += check_state(*state)
            for guarantee in broken:
                if guarantee not in self.violations:
                    self.violations[guarantee] = [*self._trace(number), event.name]
            if state[0] and not broken:
                successors.append(self._numbers.setdefault(state, len(self.states)))
                if successors[-1] == len(self.states):
                    self.states.append(state)
                    self._parents.append((number, event.name))
        return successors

    def _trace(self, number: int) -> list[str]:
        parent, event = self._parents[number]
        return [*self._trace(parent), event] if number else []

    def count_orders(self) -> int:
        """Return a lower bound: it omits each event that leads to the same state or to one that was found earlier."""
        orders = [1] * len(self.states)
        for number in reversed(range(len(self.states))):
            orders[number] = sum(orders[later] for later in self._successors[number] if later > number) or 1
        return orders[0]
