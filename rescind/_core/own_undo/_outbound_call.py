"""A call that a workflow makes, as the code that matches it with a step sees it."""

from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from typing import Any

from temporalio import workflow

from rescind._core.adapters._encoding import encode_value
from rescind._core.adapters._remote import find_remote_declaration
from rescind._core.adapters._undoable import UNDOABLE_ACTIVITIES
from rescind._core.own_undo._matching import CompensationCall, Declaration
from rescind._core.saga import _call_scope
from rescind._core.saga._intercepted_call import ActivityCallInput


@dataclass(slots=True)
class OutboundCall:
    """An activity or Nexus call of the application.

    `CompensationCalls` sets the last three fields while it handles the call: `keeps_options` in `_run`,
    `is_partial_undo` in `_admit_and_record`, and `is_cancelled` in `_undo`. `send` reads `is_partial_undo` (see
    `saga/_outbound.py`), and `_call_as_undo.py` reads the other two.

    Attributes:
        target: The task queue, or the endpoint of the Nexus `service`.
        send: Makes the call as if it were no compensation.
        activity: The input of an activity call.
        operation_token: The token of an asynchronous Nexus operation that `send` has started.
        is_cleanup: Whether the call is made while an exception is handled, in an `except` or `finally` clause.
        keeps_options: Whether the call's options hold if it becomes a step's undo. They do not in a history
            whose match lacks `is_current`.
        is_partial_undo: Whether the call matches a step, but adds arguments or follows a final commit. It then runs as
            written, and `undoable_only` allows it.
        is_cancelled: Whether the caller has cancelled the call since it became a step's undo.
    """

    name: str
    service: str | None
    target: str
    args: list[Any]
    result_type: Any
    send: Callable[[], Awaitable[Any]]
    activity: ActivityCallInput | None = None
    operation_token: str | None = None
    is_cleanup: bool = field(default_factory=_call_scope.is_cleaning_up)
    keeps_options: bool = False
    is_partial_undo: bool = False
    is_cancelled: bool = False

    @property
    def listed_name(self) -> str:
        """The call's name among a report's untracked calls."""
        return f"{self.target}/{self.service}/{self.name}" if self.service else self.name

    def encode(self) -> CompensationCall:
        """Return the call with encoded arguments."""
        arguments = [encode_value(arg, workflow.payload_converter()) for arg in self.args]
        return CompensationCall(name=self.name, service=self.service, target=self.target, arguments=arguments)

    def find_declaration(self) -> Declaration | None:
        """Return the declaration that makes this call a step."""
        remote = find_remote_declaration(self.service, self.name, self.target)
        if remote or self.service:
            return remote
        return UNDOABLE_ACTIVITIES.get(self.name)
