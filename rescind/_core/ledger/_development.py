"""Decides whether a process is in development, where it needs no alert channel, encryption keys or console token.

That is so if `rescind_dev` has started its ledger's server, or while a pytest fixture of Rescind or `check_saga` is
active. The server's mark is a setting on its command line, so no dump or backup carries it into production. A loopback
address proves nothing, because production proxies use one too.
"""

from collections.abc import Generator
from contextlib import contextmanager

from rescind._core.ledger._connection import LedgerConnection

_active_test_helpers: list[object] = []


@contextmanager
def assume_development() -> Generator[None]:
    """Treat the whole process as in development during the block, whichever server has its ledger."""
    _active_test_helpers.append(helper := object())
    try:
        yield
    finally:
        _active_test_helpers.remove(helper)


async def is_in_development(ledger: LedgerConnection) -> bool:
    """Return whether the process is in development. Raise `LedgerError` if the open ledger cannot be asked."""
    return bool(_active_test_helpers) or await ledger._read_setting("rescind.development") == "on"  # noqa: SLF001  # pyright: ignore[reportPrivateUsage]  # (same package)
