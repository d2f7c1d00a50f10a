"""A fake SMTP server that stores accepted email and supports fault injection at each command."""

import asyncio
import email
from collections.abc import AsyncGenerator, Awaitable, Callable
from contextlib import asynccontextmanager
from dataclasses import dataclass

from aiosmtpd.smtp import SMTP, Envelope, Session

from embedded.sandbox.faults import BALLAST, HEADER, Fault, Meeting, told
from embedded.sandbox.plans import Plans
from embedded.sandbox.storage import Storage

OK = "250 2.0.0 OK"
LARGEST = 10_000_000  # maximum message size in bytes
GARBAGE = "\x01<<this is no reply>>"
DROPPED = (Fault.DROP_BEFORE, Fault.DROP_AFTER, Fault.FORGET)
REPLIES = {
    Fault.REFUSE: "550 5.7.1 Refused; nothing was done",
    Fault.UNAVAILABLE: "451 4.3.0 Try again later; nothing was done",
    Fault.THROTTLED: "421 4.7.0 Too many mails; closing the connection",
    Fault.ERROR_BEFORE: "451 4.3.0 Something went wrong on our side",
    Fault.ERROR_AFTER: "451 4.3.0 Something went wrong on our side",
    Fault.GARBAGE: GARBAGE,
    Fault.NO_HTTP: GARBAGE,
    Fault.HUGE: f"{OK} {BALLAST}",
}


class Mailbox:
    """The SMTP command handler. Stores each message before acknowledging it."""

    def __init__(self, storage: Storage) -> None:
        self._storage = storage
        self._plans = Plans(storage)
        self._running: set[asyncio.Task[str]] = set()

    async def handle_MAIL(  # noqa: N802 - aiosmtpd's name
        self, server: Connection, _session: Session, envelope: Envelope, address: str, options: list[str]
    ) -> str:
        """Record the sender."""

        async def act() -> None:
            envelope.mail_from = address
            envelope.mail_options.extend(options)

        return await self.meet(server, Command("mail.from", f"MAIL FROM:<{address}>", act))

    async def handle_RCPT(  # noqa: N802
        self, server: Connection, _session: Session, envelope: Envelope, address: str, options: list[str]
    ) -> str:
        """Record a recipient."""

        async def act() -> None:
            envelope.rcpt_tos.append(address)
            envelope.rcpt_options.extend(options)

        return await self.meet(server, Command("mail.rcpt", f"RCPT TO:<{address}>", act))

    async def handle_DATA(self, server: Connection, _session: Session, envelope: Envelope) -> str:  # noqa: N802
        """Store the message after its terminating dot."""
        content = bytes(envelope.original_content or b"")
        if not (content.isascii() or "BODY=8BITMIME" in envelope.mail_options):
            return "554 5.6.1 8-bit content requires BODY=8BITMIME (RFC 6152); nothing was done"
        headers = email.message_from_bytes(content)
        sender, recipients = envelope.mail_from or "", list(envelope.rcpt_tos)

        async def act() -> None:
            await self._storage.rows(
                "insert into mail (sender, recipients, content) values (%s, %s, %s)",
                *(sender, recipients, content),
            )

        try:
            header_fault = told(str(headers[HEADER])) if headers[HEADER] else None
        except ValueError as error:
            return f"554 5.6.0 The header Sandbox-Fault: {error}; nothing was done"
        body = "\n".join([sender, *recipients]).encode() + content
        key = str(headers["Message-ID"]) if headers["Message-ID"] else None
        line = f"DATA from <{sender}> to {', '.join(recipients)}"
        return await self.meet(server, Command("mail.end", line, act, key, body, header_fault))

    async def handle_exception(self, _error: Exception) -> str:
        """Report an internal error, such as a database outage, as transient."""
        return "451 4.3.0 Local error; the outcome of this command is unknown"

    async def meet(self, server: Connection, command: Command) -> str:
        """Run a command with its fault, shielded from the cancellation that a client disconnect causes."""
        task = asyncio.create_task(self._run_command(server, command))
        self._running.add(task)
        task.add_done_callback(self._running.discard)
        return await asyncio.shield(task)

    async def _run_command(self, server: Connection, command: Command) -> str:
        body = command.body or command.line.encode()
        number, injected = await self._plans.arrive(
            command.operation, command.key, command.line, body, command.told
        )
        fault = injected.fault if injected else None
        done = False
        try:
            if fault is Fault.LATE and injected:
                await server.gone.wait()
                await asyncio.sleep(injected.seconds)
            if fault is None or fault is Fault.STALE or (fault.acts and fault is not Fault.ERROR_AFTER):
                await command.act()
                done = True
            if fault is Fault.SLOW and injected:
                await asyncio.sleep(injected.seconds)
        finally:
            acted = done and command.operation == "mail.end"
            await self._plans.leave(number, 250 if done else None, acted=acted)
        return await server.answer(fault)


@dataclass(frozen=True)
class Command:
    """An SMTP command: its operation name, its action and the values that fault plans match."""

    operation: str
    line: str
    act: Callable[[], Awaitable[None]]
    key: str | None = None
    body: bytes = b""
    told: Meeting | None = None


class Connection(SMTP):
    """An SMTP connection that can be dropped, and that sets `gone` when the client disconnects."""

    def __init__(self, mailbox: Mailbox) -> None:
        super().__init__(
            mailbox, data_size_limit=LARGEST, hostname="sandbox", ident="Rescind", enable_SMTPUTF8=True
        )
        self.gone = asyncio.Event()
        self._mailbox = mailbox

    def connection_lost(self, error: Exception | None) -> None:
        """Signal that the connection has closed."""
        self.gone.set()
        super().connection_lost(error)

    def eof_received(self) -> bool | None:
        """Signal that the client has disconnected."""
        self.gone.set()
        return super().eof_received()

    async def smtp_EHLO(self, hostname: str) -> None:  # noqa: N802
        """List the extensions, unless a fault simulates a HELO-only server."""

        async def act() -> None:
            return

        reply = await self._mailbox.meet(self, Command("mail.ehlo", f"EHLO {hostname}", act))
        if reply == OK:
            await super().smtp_EHLO(hostname)
        else:
            await self.push(reply)

    async def smtp_DATA(self, arg: str) -> None:  # noqa: N802
        """Receive the message, unless a fault is planned for the DATA command."""

        async def act() -> None:
            return

        if self.envelope and self.envelope.rcpt_tos and not arg:
            addresses = "\n".join([self.envelope.mail_from or "", *self.envelope.rcpt_tos]).encode()
            reply = await self._mailbox.meet(self, Command("mail.data", "DATA", act, body=addresses))
            if reply != OK:
                await self.push(reply)
                return
        await super().smtp_DATA(arg)

    async def answer(self, fault: Fault | None) -> str:
        """Return the reply. If the fault suppresses it, wait until the client disconnects."""
        if fault in DROPPED and isinstance(self.transport, asyncio.Transport):
            self.transport.abort()
        if fault in (*DROPPED, Fault.HANG, Fault.HANG_AFTER, Fault.LATE):
            await self.gone.wait()
        if fault is Fault.THROTTLED:
            await self.push(REPLIES[fault])
            if self.transport:
                self.transport.close()
            await self.gone.wait()
        return REPLIES.get(fault, OK) if fault else OK


@asynccontextmanager
async def receiving(dsn: str, host: str, port: int) -> AsyncGenerator[int]:
    """Run the SMTP server inside the block and yield its port. Port 0 picks a free port."""
    async with Storage(dsn, most=6) as storage:
        mailbox = Mailbox(storage)
        server = await asyncio.get_running_loop().create_server(lambda: Connection(mailbox), host, port)
        try:
            yield server.sockets[0].getsockname()[1]
        finally:
            server.close()
