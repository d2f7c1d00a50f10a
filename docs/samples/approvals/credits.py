"""A step that can be undone, and that needs an approval only above a limit."""

from datetime import timedelta

from temporalio import activity, workflow

from rescind import Create, Saga, idempotency_key, require_approval, undoable

OPTIONS = workflow.ActivityConfig(start_to_close_timeout=timedelta(seconds=20))
granted: dict[str, tuple[str, int]] = {}  # the fake provider's credits, by idempotency key


@activity.defn
async def revoke_credit(credit: str) -> None:
    granted.pop(credit, None)


async def find_credit() -> str | None:
    return idempotency_key() if idempotency_key() in granted else None


@activity.defn
async def grant_credit(customer: str, cents: int) -> str:
    if cents > 10_000:
        require_approval("the credit is above 100 euros")
    granted.setdefault(idempotency_key(), (customer, cents))
    return idempotency_key()


undoable(
    grant_credit,
    undo=revoke_credit,
    writes=Create(lookup=find_credit),
    idempotent=True,
    undoes_remainder=True,
)


@workflow.defn
class GrantCredit:
    @workflow.run
    async def run(self, customer: str, cents: int) -> None:
        async with Saga() as saga:
            await workflow.execute_activity(grant_credit, args=[customer, cents], **OPTIONS)
            await saga.commit(final=True)
