"""A provider whose charges are not idempotent and fail as scripted."""

import uuid
from typing import Any

from temporalio import activity
from temporalio.exceptions import ApplicationError

from rescind import idempotency_key, undoable
from tests.rescind.adapters.steps.app import call


class Bank:
    """Each attempt to charge takes the next fault from the script."""

    def __init__(self, *script: str) -> None:
        self.script = list(script)
        self.payments: dict[str, str] = {}
        self.refunds: list[str] = []
        self.activities = [self.charge, self.refund]

    def declare(self, **options: Any) -> None:
        stated = {"idempotent": False, "undo_idempotent": True, "creates": True}
        undoable(Bank.charge, undo=Bank.refund, undo_args=lambda _, payment: [payment], **stated | options)

    def declare_hasty_retry(self) -> None:
        """Declare a step that charges twice after a lost response, because its retry trusts a lookup that lags."""
        self.declare(lookup=self.find_late, lookup_by_key=True, retry_in_flight=True)

    @activity.defn
    async def charge(self, customer: str) -> str:
        fault, payment = self.script.pop(0) if self.script else "", f"{customer}-{uuid.uuid4()}"
        if fault == "declined after another payment":
            self.payments["other"] = "other key"
        elif fault not in ("declined", "request lost"):
            self.payments[payment] = idempotency_key()
        if "declined" in fault:
            raise ApplicationError(fault, type="Declined", non_retryable=True)
        if fault:
            raise ConnectionError(fault)
        return payment

    @activity.defn
    async def refund(self, payment: str | None, reason: str = "rollback") -> str:
        self.payments.pop(payment, None)
        self.refunds.append(reason)
        return "refunded"

    async def find_by_key(self) -> str | None:
        wanted = idempotency_key()
        return next((payment for payment, key in self.payments.items() if key == wanted), None)

    async def find_late(self) -> str | None:
        return await self.find_by_key() if len(self.payments) > 1 else None

    async def find_latest(self, _customer: str) -> str | None:
        return next(reversed(self.payments), None)


def charge(**options: Any) -> Any:
    return call("charge", "ada", **options)
