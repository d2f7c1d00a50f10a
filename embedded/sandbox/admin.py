"""The admin API for injecting faults and inspecting calls. Real providers have no equivalent."""

from typing import Annotated

from fastapi import APIRouter, Path
from pydantic import BaseModel, Field

from embedded.sandbox.answers import Planned, Stored, refused
from embedded.sandbox.faults import KeptPlan, Plan, Seen
from embedded.sandbox.hotels import BLIND, RoomBooking
from embedded.sandbox.operations import OPERATIONS, SYSTEMS

routes = APIRouter(prefix="/admin", tags=["admin"])


class Stock(BaseModel):
    """How many seats or rooms are left."""

    left: int = Field(ge=0)


@routes.get("/operations")
async def list_operations() -> list[str]:
    """List the operations that a fault plan can target."""
    return sorted(OPERATIONS)


@routes.post("/faults", status_code=201)
async def add_fault(plan: Plan, plans: Planned) -> KeptPlan:
    """Add a fault plan for subsequent calls. Responds with 422 if the operation is unknown."""
    if plan.operation != "*" and plan.operation not in OPERATIONS | SYSTEMS:
        raise refused(
            422, "unknown_operation", f"There is no operation {plan.operation}. Nothing was planned."
        )
    return await plans.add(plan)


@routes.get("/faults")
async def list_faults(plans: Planned) -> list[KeptPlan]:
    """List all fault plans, including exhausted ones."""
    return await plans.all()


@routes.delete("/faults", status_code=204)
async def remove_faults(plans: Planned) -> None:
    """Delete all fault plans."""
    await plans.remove()


@routes.delete("/faults/{number}", status_code=204)
async def remove_fault(number: int, plans: Planned) -> None:
    """Delete a fault plan."""
    await plans.remove(number)


@routes.get("/calls")
async def list_calls(plans: Planned, operation: str | None = None, key: str | None = None) -> list[Seen]:
    """List logged calls, optionally filtered by operation, system or idempotency key."""
    return await plans.calls(operation, key)


@routes.delete("/calls", status_code=204)
async def forget_calls(plans: Planned) -> None:
    """Clear the call log, except for calls in progress."""
    await plans.forget()


@routes.put("/stock/{system}/{name}", status_code=204)
async def set_stock(
    system: Annotated[str, Path(pattern="^(flights|hotels|blind|payments)$")],
    name: str,
    stock: Stock,
    storage: Stored,
) -> None:
    """Set the remaining seats, rooms or account balance. 0 means sold out."""
    await storage.rows(
        "insert into stock (system, name, left_over) values (%s, %s, %s) "
        "on conflict (system, name) do update set left_over = excluded.left_over",
        *(system, name, stock.left),
    )


@routes.get("/blind/bookings")
async def list_blind(storage: Stored) -> list[RoomBooking]:
    """List the bookings of the supplier that has no lookup API."""
    return await BLIND.all(storage)
