"""The console's connections. They are opened on first use, so it starts and recovers while a server is down."""

import asyncio
from contextlib import AsyncExitStack

from rescind._operator._cases import Namespaces
from rescind._operator._connection import Server, ServerConnector
from rescind.console._submissions import Submissions
from rescind.ledger import Ledger

_LEDGER_CONNECTIONS = 4


class Backend:
    """The ledger, which all pages need, and Temporal, which only decisions and previews need."""

    def __init__(self, connect: ServerConnector, dsn: str, namespace: str) -> None:
        self.dsn = dsn
        self.namespace = namespace
        self.namespaces = Namespaces()
        self.submissions = Submissions()
        self._connect = connect
        self._server: Server | None = None
        self._ledger = Ledger(dsn, connections=_LEDGER_CONNECTIONS)
        self._ledger_lock = asyncio.Lock()
        self._opened: AsyncExitStack | None = None

    async def connect(self) -> Server:
        """Return the Temporal connection. Raise `Stopped` if the server is unreachable."""
        self._server = self._server or await self._connect()
        return self._server

    async def open_ledger(self) -> Ledger:
        """Return the ledger. Raise `LedgerError` if it is unreachable or of another version."""
        # While one request opens the pool, others wait in the pool instead of queueing for their own timeouts.
        if self._opened is None and not self._ledger_lock.locked():
            async with self._ledger_lock, AsyncExitStack() as stack:
                await stack.enter_async_context(self._ledger)
                self._opened = stack.pop_all()
        return self._ledger

    async def close(self) -> None:
        """Close the ledger's connections."""
        if self._opened:
            await self._opened.aclose()
