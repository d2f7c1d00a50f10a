"""What workflow and worker share when a tool finds, while it runs, that its step needs approval."""

from pydantic import JsonValue

from rescind.evidence import Refused


class StepNeedsApproval(Refused):
    """The attempt had no effect and needs approval. The message is the reason. Histories store the class name."""


def add_approval_reason(request: JsonValue, reason: str | None) -> JsonValue:
    """Return the request as approvers see it. Its digest binds the approval to the reason."""
    if reason is None or not isinstance(request, dict):
        return request
    return {"needs approval because": reason, **request}  # hashed: do not reword
