"""A counter: the call adds loyalty points, and its compensation adds the opposite entry."""

from datetime import timedelta

from temporalio import activity, workflow

from rescind import Increment, Saga, idempotency_key, undoable

with workflow.unsafe.imports_passed_through():
    from fake_api import api
    from rescind.evidence import http

OPTIONS = workflow.ActivityConfig(start_to_close_timeout=timedelta(seconds=20))


@activity.defn
def add_points(customer: str, points: int) -> str:
    body = {"customer": customer, "points": points}
    response = api.post("/entries", json=body, headers={"Idempotency-Key": idempotency_key()})
    return response.raise_for_status().json()["id"]


@activity.defn
def subtract_points(customer: str, points: int, entry: str) -> None:
    body = {"customer": customer, "points": -points, "reverses": entry}
    api.post("/entries", json=body, headers={"Idempotency-Key": idempotency_key()}).raise_for_status()


def find_entry() -> str | None:  # this search omits a reversed entry
    found = api.get("/entries", params={"key": idempotency_key()}).raise_for_status().json()
    return found[0]["id"] if found else None


undoable(
    add_points,
    undo=subtract_points,
    writes=Increment(lookup=find_entry),
    idempotent=True,
    classify_error=http.proves,
)


@workflow.defn
class Reward:
    @workflow.run
    async def run(self, customer: str, points: int) -> None:
        async with Saga() as saga:
            await workflow.execute_activity(add_points, args=[customer, points], **OPTIONS)
            await saga.commit(final=True)
