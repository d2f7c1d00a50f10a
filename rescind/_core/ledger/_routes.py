"""The ledger calls by which workers show that they are running, and learn which task queues have a companion.

A companion queue is a second task queue on which a worker runs Rescind's activities. Routes are stored as JSON that
workers of other releases read, so a field of `WorkerRoute` keeps its name, and a new one needs a default.
"""

from collections.abc import Iterable

from pydantic import BaseModel

from rescind._core.ledger._connection import LedgerConnection
from rescind._core.ledger._values import JsonDocument
from rescind._core.protocol._keys import get_companion_queue, get_version_queue


class WorkerRoute(BaseModel, frozen=True):
    """How Rescind's activities reach one kind of worker.

    Attributes:
        task_queue: The application's task queue.
        polled_queue: That queue or its companion queue.
        tools: The names of the tools that the worker runs, sorted.
        has_application_tools: Whether these include more than Rescind's built-in tools.
        has_policy: Whether the worker has an operator policy.
        unused_patterns: The patterns of that policy's rules that match none of `tools`.
        has_workflows: Whether it runs workflows on `task_queue`.
        deployment_version: Its version, if it uses Worker Versioning. It then also polls that version's queue.
        is_live: False if no such worker has renewed the route in the last seconds. It may be restarting.
    """

    task_queue: str
    polled_queue: str
    tools: tuple[str, ...]
    has_application_tools: bool
    has_policy: bool = False
    unused_patterns: tuple[str, ...] = ()
    has_workflows: bool = False
    deployment_version: str | None = None
    is_live: bool = True

    @property
    def is_companion(self) -> bool:
        """Whether the worker polls the companion queue."""
        return self.polled_queue != self.task_queue

    def to_version_route(self) -> WorkerRoute | None:
        """Return the route to the same worker through its version's queue, if it has a version."""
        if self.deployment_version is None:
            return None
        queue = get_version_queue(self.task_queue, self.deployment_version)
        polled = get_companion_queue(queue) if self.is_companion else queue
        return self.model_copy(update={"task_queue": queue, "polled_queue": polled})


class RouteCalls(LedgerConnection):
    """The methods of `Ledger` for worker routes."""

    async def exchange_routes(self, namespace_id: str, own: Iterable[WorkerRoute]) -> list[WorkerRoute]:
        """Renew this process's routes, and return those of all task queues with a companion, newest first."""
        routes = JsonDocument([route.model_dump(mode="json", exclude={"is_live"}) for route in own])
        return await self._call_for_value(list[WorkerRoute], "exchange_routes", namespace_id, routes)

    async def list_live_routes(self, namespace_id: str, seconds: float) -> list[WorkerRoute]:
        """Return the routes of all task queues that were renewed in the last `seconds`."""
        return await self._call_for_value(list[WorkerRoute], "list_live_routes", namespace_id, seconds)
