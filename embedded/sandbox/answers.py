"""Error responses and dependencies shared by the fake providers' endpoints."""

from typing import Annotated, cast

from fastapi import Depends, Header, HTTPException, Request
from pydantic import BaseModel

from embedded.sandbox.plans import Plans
from embedded.sandbox.storage import Storage

Key = Annotated[
    str,
    Header(
        alias="Idempotency-Key",
        min_length=1,
        max_length=200,
        description="Repeating a key returns the first response, or 422 if the body differs.",
    ),
]


def refused(status: int, code: str, message: str) -> HTTPException:
    """Build an HTTP error with a machine-readable code."""
    return HTTPException(status, {"code": code, "message": message})


class Detail(BaseModel):
    """An error's code and message."""

    code: str
    message: str


class Problem(BaseModel):
    """The body of an error."""

    detail: Detail


def said(*statuses: int) -> dict[int | str, dict[str, object]]:
    """Return the OpenAPI descriptions of these error statuses."""
    descriptions = {
        402: "Insufficient funds",
        404: "Not found",
        409: "Conflicts with the current state; with the code `sold_out` nothing was booked",
        410: "Cancelled",
        412: "Modified since it was read",
        428: "If-Match is missing",
        422: "Not valid, or the key was used with another body",
    }
    return {
        status: {"description": descriptions[status], **({} if status in (410, 422) else {"model": Problem})}
        for status in statuses
    }


def _get_storage(request: Request) -> Storage:
    return cast("Storage", request.app.state.storage)


def _get_fault_plans(request: Request) -> Plans:
    return cast("Plans", request.app.state.plans)


Stored = Annotated[Storage, Depends(_get_storage)]
Planned = Annotated[Plans, Depends(_get_fault_plans)]
