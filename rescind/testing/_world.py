"""Protocols through which checks inspect and modify the external state that a tool changes."""

from collections.abc import AsyncGenerator
from contextlib import AbstractAsyncContextManager, AbstractContextManager, asynccontextmanager
from typing import Any, Protocol, runtime_checkable


@runtime_checkable
class World(Protocol):
    """Direct access to the external state that a tool changes. Only `snapshot` is required.

    The optional protocols simulate changes by other actors. A check that needs a missing method is reported as
    not applicable. Use a different client from the tool's, so that the two do not share bugs.
    """

    async def snapshot(self) -> Any:
        """Return all state that the tool could change, as a value comparable with `==`."""
        ...


@runtime_checkable
class DescribedWorld(Protocol):
    """A `World` that describes its snapshots for the report. The default is the class docstring."""

    compares: str


@runtime_checkable
class Resettable(Protocol):
    """A `World` that can be reset, which isolates the checks from each other."""

    async def reset(self) -> None:
        """Restore the initial state. Called before each check, and before its requests are created."""
        ...


@runtime_checkable
class SupportsEquivalence(Protocol):
    """A `World` in which different snapshots can be equivalent. Required for the grade `equivalent`."""

    def meaning(self, snapshot: Any) -> Any:
        """Return the part of a snapshot that users depend on, as a value comparable with `==`."""
        ...


@runtime_checkable
class SupportsExternalChange(Protocol):
    """A `World` that can simulate another actor modifying the step's effect."""

    async def disturb(self) -> None:
        """Modify the step's effect so that undoing it would destroy another actor's work."""
        ...


@runtime_checkable
class Removable(Protocol):
    """A `World` that can simulate another actor removing the step's effect."""

    async def take_away(self) -> None:
        """Remove the step's effect without using the tool."""
        ...


@runtime_checkable
class SupportsPreexistingState(Protocol):
    """A `World` in which the requested state can exist before the call."""

    async def already(self) -> None:
        """Create the requested state without using the tool."""
        ...


@runtime_checkable
class SupportsInterruption(Protocol):
    """A `World` that can stop a call between two of its writes."""

    async def interrupt(self) -> None:
        """Make the provider fail the next call after part of its work."""
        ...


@runtime_checkable
class SupportsOtherInstance(Protocol):
    """A `World` that can misconfigure the worker with another account, region, host or database."""

    def other_instance(self) -> AbstractContextManager[object] | AbstractAsyncContextManager[object]:
        """Point the tool at another, empty instance of its provider for the duration of the block."""
        ...


@runtime_checkable
class SupportsPendingEffect(Protocol):
    """A `World` whose provider confirms an effect after creating it. Its snapshot must tell the two states apart.

    The other conformance checks compare snapshots, so they need it to confirm at once outside `keep_pending`.
    """

    def keep_pending(self) -> AbstractContextManager[object] | AbstractAsyncContextManager[object]:
        """Make the provider never confirm the effects that it creates during the block, even after the block."""
        ...


@asynccontextmanager
async def enter_block(
    block: AbstractContextManager[object] | AbstractAsyncContextManager[object],
) -> AsyncGenerator[None]:
    """Enter a `World`'s context manager of either kind."""
    if isinstance(block, AbstractAsyncContextManager):
        async with block:
            yield
    else:
        with block:
            yield


def get_world_description(world: World) -> str:
    """Return a description of the snapshot contents."""
    if isinstance(world, DescribedWorld):
        return world.compares
    return (type(world).__doc__ or type(world).__name__).strip().splitlines()[0].rstrip(".")
