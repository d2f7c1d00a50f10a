"""What all copies of the shop share, and no edit changes."""

from collections.abc import Callable
from typing import Any

import httpx
from temporalio import activity

from tests.system.applications.program import find, post


class RateLimited(Exception):
    """The provider has booked nothing, but may accept the request later."""


class Activities(list[Callable[..., Any]]):
    """Activities whose names have a suffix, so that one worker can serve many copies of the shop."""

    def __init__(self, *, suffix: str, names: dict[str, str] | None = None) -> None:
        """`names` has the activity names that differ from those of their functions."""
        self._suffix, self._names = suffix, names or {}

    def define(self, function: Callable[..., Any]) -> Callable[..., Any]:
        name = self._names.get(function.__name__, function.__name__)
        self.append(activity.defn(name=f"{name}_{self._suffix}")(function))
        return function


async def book(order: str, amount: int, text: str, *, key: str | None) -> str:
    return await post(order, "payments", key=key, total=str(amount), text=text)


async def reverse(order: str, payment: str, *, key: str | None) -> None:
    try:
        await post(order, "refunds", key=key, reverses=payment, text="refund")
    except httpx.HTTPStatusError as error:
        if error.response.status_code == 429:
            raise RateLimited from None
        raise


async def find_payment(order: str, **fields: str) -> str | None:
    return await find(order, "payments", status="active", **fields)


@activity.defn
async def notify(_notice: Any) -> None:
    """Stand for an undeclared call, and for an `on_failure` activity."""
