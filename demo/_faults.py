"""The names that `demo fault` accepts, and its messages."""

from embedded import StandInError
from embedded._fakes import BROKEN_IMAGE
from embedded.sandbox.faults import Fault
from embedded.sandbox.operations import OPERATIONS, OTHERS, SYSTEMS

_SERVED_OPERATIONS = sorted(OPERATIONS - OTHERS)
_SERVED_SYSTEMS = {name.partition(".")[0] for name in _SERVED_OPERATIONS}
FAULT_NAMES_HELP = "\n\n".join(
    [
        f"Operations: {', '.join(_SERVED_OPERATIONS)}.",
        "A system, such as mail, stands for all its operations. blind is the hotel supplier without a lookup. To "
        f"make a deployment fail, use the image {BROKEN_IMAGE} instead of a fault.",
        f"Faults that prevent the effect: {', '.join(fault for fault in Fault if not fault.acts)}.",
        f"Faults that let the call take effect: {', '.join(fault for fault in Fault if fault.acts)}.",
    ]
)


def require_known_names(operation: str, fault: str) -> None:
    """Raise `StandInError`, with the valid names, if the fake providers would reject either name."""
    for kind, name, known in (
        ("operation", operation, {"*", *OPERATIONS, *SYSTEMS}),
        ("fault", fault, set[str](Fault)),
    ):
        if name not in known:
            raise StandInError(
                f"There is no {kind} {name!r}, so no fault was scheduled. Use these names.\n\n{FAULT_NAMES_HELP}"
            )


def format_scheduled_fault(operation: str, fault: str, calls: int) -> str:
    """Say which calls get the fault."""
    if operation != "*" and operation.partition(".")[0] not in _SERVED_SYSTEMS:
        return f"The fault was scheduled, but no call will get it, because only tests intercept {operation}."
    subject = f"call to {operation} gets" if calls == 1 else f"{calls} calls to {operation} get"
    return f"The next {subject} the fault {fault}."
