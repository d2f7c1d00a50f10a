"""The cells of the matrix: a declaration, a neighbour, a fault and an ending."""

import random
from dataclasses import dataclass
from typing import Literal, TypeAlias

from tests.system.providers import fakes
from tests.system.providers.declarations import DECLARATIONS, Declaration
from tests.system.providers.fakes import Mishap

Ending: TypeAlias = Literal["commit", "failure", "cancel", "terminate"]
"""A cancellation or termination arrives during the call, after the provider has handled the first request."""

Neighbour: TypeAlias = Literal[
    "alone", "existing", "before", "undone_before", "racing", "during", "during_undo"
]
"""An `existing` effect has no saga. The others are a saga with the same input, which commits unless it is
`undone_before`. It runs before the own saga, while the own first request is on its way (`racing`), after the own step
(`during`), or between the first compensation request and its response (`during_undo`)."""


@dataclass(frozen=True)
class Fault:
    """What happens to the own saga's requests in turn. A call has two attempts."""

    write: tuple[Mishap, ...] = ()
    undo: tuple[Mishap, ...] = ()
    is_transient: bool = True


FAULTS = {
    "healthy": Fault(),
    "declined": Fault(("declined",), is_transient=False),
    "lost_request": Fault(("lost request",)),
    "lost_response": Fault(("lost response",)),
    "all_requests_lost": Fault(("lost request",) * 4, is_transient=False),
    "all_responses_lost": Fault(("lost response",) * 4, is_transient=False),
    "lost_then_declined": Fault(("lost response", "declined"), is_transient=False),
    "reset_halfway": Fault(("reset halfway",)),
    "always_reset_halfway": Fault(("reset halfway",) * 2, is_transient=False),
    "failed_halfway": Fault(("failed halfway",)),
    "always_failed_halfway": Fault(("failed halfway",) * 2, is_transient=False),
    "broken_halfway": Fault(("broken halfway",), is_transient=False),
    "confirmed_late": Fault(("pending",)),
    "never_confirmed": Fault(("pending",) * 4, is_transient=False),
    "lost_then_pending": Fault(("lost request", "pending", "pending"), is_transient=False),
    "lost_undo_response": Fault(undo=("lost response",)),
    "undo_error": Fault(undo=("busy",)),
}

_SITUATIONS: dict[str, dict[Neighbour, str]] = {
    "any": {
        "alone": """healthy/failure lost_response/commit lost_response/failure reset_halfway/commit
            always_reset_halfway/commit broken_halfway/commit lost_undo_response/failure""",
        "existing": "healthy/failure",
    },
    "with a lookup": {
        "alone": "healthy/terminate all_requests_lost/commit lost_then_declined/failure",
    },
    "recommended": {
        "alone": """healthy/commit healthy/cancel declined/commit lost_request/commit lost_response/terminate
            all_responses_lost/failure undo_error/failure""",
    },
    "several writes": {"alone": "failed_halfway/commit always_failed_halfway/commit"},
    "confirms later": {
        "alone": """confirmed_late/commit confirmed_late/failure never_confirmed/commit never_confirmed/cancel
            never_confirmed/terminate lost_then_pending/commit""",
    },
    "confusable": {
        "existing": "lost_request/commit lost_response/failure all_requests_lost/failure",
        "before": "healthy/failure",
        "undone_before": "healthy/commit",
        "racing": "lost_request/commit lost_request/failure",
        "during": "healthy/failure",
        "during_undo": "lost_undo_response/failure",
    },
}
"""The faults and endings for each class of declaration. The full product would take three times as long."""


_UNKNOWN_EFFECT = ("lost_response", "all_responses_lost", "lost_then_declined", "broken_halfway")
_UNTRUTHFUL = {
    # The lookup says that a call had no effect, when it only reads stale data or another account.
    "LaggingReads-by_key+not_idempotent": _UNKNOWN_EFFECT,
    "OtherAccount-by_key+idempotent": _UNKNOWN_EFFECT,
    # The compensation is not safe to retry: it deletes what has replaced the effect.
    "SeveralWrites-by_arguments+complete+idempotent+unsure": ("during_undo",),
}
"""The faults and neighbours with which a declaration breaks the documented contract of a lookup or compensation."""


def _is_in_class(declared: Declaration, name: str) -> bool:
    """A declaration is confusable if it has evidence about effects that a neighbour's effect can satisfy too."""
    provider, has_lookup = declared.provider, declared.has_lookup
    has_equal_effects = provider.is_shared or provider.is_exclusive or provider is fakes.ReusedIds
    has_evidence = has_lookup or "restores" in declared
    return {
        "any": True,
        "with a lookup": has_lookup,
        "recommended": declared.is_recommended,
        "several writes": provider.parts > 1,
        "confirms later": provider is fakes.ConfirmsLater,
        "confusable": "by_arguments" in declared or (has_equal_effects and has_evidence),
    }[name]


@dataclass(frozen=True)
class Cell:
    """One run."""

    declared: Declaration
    neighbour: Neighbour
    fault_name: str
    ending: Ending

    @property
    def fault(self) -> Fault:
        """The requests' mishaps."""
        return FAULTS[self.fault_name]

    @property
    def name(self) -> str:
        """A name that `pytest -k` can select."""
        return f"{self.declared.name}-{self.neighbour}-{self.fault_name}-{self.ending}"


def _is_meaningful(cell: Cell) -> bool:
    provider, fault = cell.declared.provider, cell.fault
    if {cell.fault_name, cell.neighbour} & {*_UNTRUTHFUL.get(cell.declared.name, ())}:
        return False
    if "reset halfway" in fault.write:  # for a single write, that is a lost response
        return provider.parts > 1
    return not (provider.is_exclusive and cell.neighbour == "during")  # the neighbour would only be refused


def list_cells() -> list[Cell]:
    """Return the whole matrix."""
    cells = (
        Cell(declared, neighbour, *situation.split("/"))
        for declared in DECLARATIONS
        for name, by_neighbour in _SITUATIONS.items()
        if _is_in_class(declared, name)
        for neighbour, situations in by_neighbour.items()
        for situation in situations.split()
    )
    return [cell for cell in cells if _is_meaningful(cell)]


def draw_sample(seed: int) -> list[Cell]:
    """Return one cell of each declaration, and one of each combination of neighbour, fault and ending."""
    cells = list_cells()
    random.Random(seed).shuffle(cells)
    by_declaration = {cell.declared: cell for cell in cells}
    by_situation = {(cell.neighbour, cell.fault_name, cell.ending): cell for cell in cells}
    return sorted({*by_declaration.values(), *by_situation.values()}, key=lambda cell: cell.name)
