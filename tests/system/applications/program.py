"""What a program of the trial consists of, and the HTTP client that the programs share."""

import os
import pkgutil
from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from functools import cache
from importlib import import_module
from typing import Any, Literal

import httpx

from tests.system.applications import programs

CLIENT_TIMEOUT_SECONDS = 5

Declarations = Literal["first", "manual"]
"""What a user plausibly declares at first, or what the manual advises for the same activities."""

Entry = dict[str, Any]
Books = Mapping[str, Sequence[Entry]]
"""One order's entries at the provider, by collection."""


@dataclass(frozen=True)
class Story:
    """The workflow's arguments after the order's ID, and whether it completes with them if no request fails."""

    arguments: tuple[Any, ...]
    completes: bool


@dataclass(frozen=True, kw_only=True)
class Program:
    """An application, the rules of its provider, and what its books must show."""

    activities: Sequence[Callable[..., Any]]
    by_hand: type
    with_rescind: type
    declarations: Mapping[Declarations, Callable[[], None]]
    """Each function runs in a worker process of its own."""
    stories: Mapping[str, Story]
    declines: Callable[[Entry], bool]
    """Whether the provider answers a write with 422, and books nothing."""
    is_right: Callable[[Books, bool], bool]
    """Receives the books, and whether the caller was told that the workflow completed."""
    earlier_story: str | None = None
    """A story that completes with the same order's ID before each run. The provider then removes its entries."""
    is_eager: bool = False
    """Whether Temporal may start the activities eagerly."""

    @property
    def task_queue(self) -> str:
        return "eager" if self.is_eager else "polled"


def all_or_nothing(**reversals: str | None) -> Callable[[Books, bool], bool]:
    """Require one entry in each named collection after a completion, and otherwise one reversal for each entry."""

    def is_right(books: Books, has_completed: bool) -> bool:
        counts = Counter({collection: len(entries) for collection, entries in books.items()})
        allowed = [(1, 0)] if has_completed else [(0, 0), (1, 1)]
        return all((counts[write], counts[reversal]) in allowed for write, reversal in reversals.items())

    return is_right


def list_programs() -> list[str]:
    return [module.name for module in pkgutil.iter_modules(programs.__path__)]


def load_program(name: str) -> Program:
    return import_module(f"{programs.__name__}.{name}").PROGRAM


class Declined(Exception):
    """The provider has booked nothing, and would decline the request again."""


@cache
def get_client() -> httpx.AsyncClient:
    """Return the worker's client, which does not retry."""
    limits = httpx.Limits(max_connections=None)
    return httpx.AsyncClient(
        base_url=os.environ["PROVIDER_URL"], timeout=CLIENT_TIMEOUT_SECONDS, limits=limits, trust_env=False
    )


async def post(order: str, collection: str, *, key: str | None = None, **fields: Any) -> str:
    """Book an entry and return its ID. Without a key, the provider books it as often as it is asked."""
    headers = {"Idempotency-Key": key} if key else {}
    response = await get_client().post(f"/{order}/{collection}", json=fields, headers=headers)
    if response.status_code == 422:
        raise Declined(response.json()["error"])
    return response.raise_for_status().json()["id"]


async def find(order: str, collection: str, **fields: str) -> str | None:
    """Return the ID of the first entry with these fields. `status="active"` leaves out those that were reversed."""
    response = await get_client().get(f"/{order}/{collection}", params=fields)
    return next((entry["id"] for entry in response.raise_for_status().json()["entries"]), None)
