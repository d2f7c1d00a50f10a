"""The business systems as worlds: each snapshot has everything that was ever there, also what was cancelled."""

from __future__ import annotations

import asyncio
import imaplib
import json
import time
from collections.abc import Callable
from email import message_from_bytes
from email.message import EmailMessage
from email.policy import default
from itertools import count
from typing import Any

import httpx
import psycopg
from psycopg.conninfo import make_conninfo

from activities.chat import Notify
from activities.crm import SetStatus
from activities.crm.find import FindOrder
from activities.flights import BookFlight
from activities.hotels import BookRoom
from activities.payments import TransferMoney
from activities.sms import SendSms
from rescind.tools.smtp import SendEmail
from rescind.tools.stripe import CreateInvoice
from rescind.tools.webhook import PostEvent
from tests.rescind.tools.fake_providers import FakeProviders

_numbers = count(1)


class Orders:
    """One order of the CRM with its status and reference; not its version, which counts changes."""

    compares = "the order in the CRM with its status and reference, excluding its version counter"

    def __init__(self, sandbox: FakeProviders) -> None:
        self.sandbox, self.order = sandbox, ""

    def request(self) -> SetStatus:
        """Confirm the order."""
        return SetStatus(order=self.order, status="confirmed")

    def find(self) -> FindOrder:
        """Read the order."""
        return FindOrder(order=self.order)

    async def reset(self) -> None:
        self.order = await self.sandbox.new_order("pending")

    async def snapshot(self) -> Any:
        return await self.sandbox.order(self.order)

    async def disturb(self) -> None:
        await self.sandbox.change_order(self.order, "on_hold", "by hand")

    async def take_away(self) -> None:
        await self.sandbox.change_order(self.order, "pending")

    async def already(self) -> None:
        await self.sandbox.change_order(self.order, "confirmed", "by hand")


class Bookings:
    """The bookings of one person with one supplier, cancelled ones and their fees too."""

    compares = "the traveller's bookings and cancellation fees; equivalence ignores cancelled bookings"

    def __init__(self, sandbox: FakeProviders, system: str, rate: Any, *, seen: bool = True) -> None:
        self.sandbox, self.system, self.rate = sandbox, system, rate
        self.who = ""
        if not seen:
            self.compares += "; as the supplier's own staff sees them"

    def flight(self) -> BookFlight:
        """Book a flight."""
        return BookFlight(flight="RC100", day="2026-11-30", passenger=self.who, rate=self.rate)

    def room(self) -> BookRoom:
        """Book a room."""
        return BookRoom(hotel="Certified", guest=self.who, arrival="2026-11-30", nights=2, rate=self.rate)

    async def reset(self) -> None:
        self.who = f"Certified Ada {next(_numbers)}"

    async def snapshot(self) -> dict[str, Any]:
        path = "/admin/blind/bookings" if self.system == "blind" else f"/{self.system}/bookings"
        whose = "passenger" if self.system == "flights" else "guest"
        return {each["reference"]: each for each in await self.sandbox.get(path) if each[whose] == self.who}

    def meaning(self, snapshot: dict[str, Any]) -> dict[str, Any]:
        return {name: each for name, each in snapshot.items() if each["status"] == "booked"}


class ChangeableBookings(Bookings):
    """The same, where somebody at the supplier's changes a booking, which the undo can see."""

    async def disturb(self) -> None:
        (reference,) = self.meaning(await self.snapshot())
        change = {"day": "2026-12-24"} if self.system == "flights" else {"nights": 3}
        dsn = make_conninfo(self.sandbox.environment["RESCIND_LEDGER_ADMIN_DSN"], dbname="sandbox")
        async with await psycopg.AsyncConnection.connect(dsn) as connection:
            await connection.execute(
                "update thing set state = state || %s::jsonb where (system, id) = (%s, %s)",
                (json.dumps(change), self.system, reference),
            )

    async def take_away(self) -> None:
        base = self.sandbox.environment[f"RESCIND_{self.system.upper()}_URL"]
        async with httpx.AsyncClient(verify=False) as client:
            for reference in self.meaning(await self.snapshot()):
                (await client.delete(f"{base}/bookings/{reference}")).raise_for_status()


class Invoices:
    """The customer's invoices at Stripe, void ones too."""

    compares = "all of the customer's invoices; equivalence ignores void invoices"

    def __init__(self, sandbox: FakeProviders) -> None:
        self.sandbox, self.customer = sandbox, ""
        self.all: list[str] = []

    def request(self) -> CreateInvoice:
        """Make out an invoice."""
        return CreateInvoice(
            customer=self.customer, order="O-1", amount=4200, currency="eur", description="A book"
        )

    async def reset(self) -> None:
        self.customer = await self.sandbox.new_customer()
        self.all.append(self.customer)

    def clear(self) -> None:
        """Delete the customers; Stripe keeps what was invoiced."""
        for customer in self.all:
            self.sandbox.stripe.v1.customers.delete(customer)

    async def snapshot(self) -> dict[str, Any]:
        return {
            str(each.id): (each.status, each.total, each.amount_remaining)
            for each in await self.sandbox.invoices(self.customer)
        }

    def meaning(self, snapshot: dict[str, Any]) -> dict[str, Any]:
        return {name: each for name, each in snapshot.items() if each[0] != "void"}

    async def disturb(self) -> None:
        invoices = self.sandbox.stripe.v1.invoices
        for invoice in self.meaning(await self.snapshot()):
            await self.sandbox.call_stripe(invoices.pay, invoice, {"paid_out_of_band": True})

    async def take_away(self) -> None:
        invoices = self.sandbox.stripe.v1.invoices
        for invoice in self.meaning(await self.snapshot()):
            await self.sandbox.call_stripe(invoices.void_invoice, invoice)


class InterruptibleInvoices(Invoices):
    """The same at the fake Stripe, which can reject a request."""

    async def interrupt(self) -> None:
        """Leave a draft without its line item."""
        await self.sandbox.inject_fault("stripe.create_item", "refuse", contains=self.customer)


class Mails:
    """The mails to one address by their Message-ID, by which a mail program knows a mail again."""

    compares = "every email to the address by its Message-ID, with its subject and text"

    def __init__(self, sandbox: FakeProviders) -> None:
        self.sandbox, self.address = sandbox, ""

    def request(self) -> SendEmail:
        """Send a mail."""
        return SendEmail(to=self.address, subject="Your order", text="It is on its way.")

    async def reset(self) -> None:
        self.address = f"certified-{next(_numbers)}@example.com"

    async def snapshot(self) -> dict[str, Any]:
        found = await self.sandbox.mails(self.address)
        return {each["message_id"]: (each["subject"], each["text"]) for each in found}


class Mailbox:
    """A mailbox at a mail server, as IMAP shows it; what was in it before a law does not count."""

    compares = Mails.compares

    def __init__(self, address: str, log_in: Callable[[], imaplib.IMAP4], delivered_within: float) -> None:
        self.address, self._log_in, self._within = address, log_in, delivered_within
        self._before: set[str] = set()

    def request(self) -> SendEmail:
        """Send a mail."""
        return SendEmail(to=self.address, subject="Your order", text="It is on its way.")

    async def reset(self) -> None:
        self._before = set(await asyncio.to_thread(self._mails))

    async def snapshot(self) -> dict[str, Any]:
        found = await asyncio.to_thread(self._mails)
        return {number: mail for number, mail in found.items() if number not in self._before}

    def _mails(self) -> dict[str, tuple[str, str]]:
        time.sleep(self._within)  # nobody says when a mail has arrived
        box = self._log_in()
        try:
            box.select(readonly=True)
            parts: list[Any] = box.fetch("1:*", "(RFC822)")[1]
            mails = [message_from_bytes(each[1], policy=default) for each in parts if isinstance(each, tuple)]
        finally:
            box.logout()
        return {str(each["Message-ID"]): (str(each["Subject"]), _text_of(each)) for each in mails}


def _text_of(mail: EmailMessage) -> str:
    body = mail.get_body(("plain",))
    return str(body.get_content()) if body else ""


class Messages:
    """The messages of one chat hook."""

    compares = "every chat message"

    def __init__(self, sandbox: FakeProviders) -> None:
        self.sandbox = sandbox
        (self.hook,) = json.loads(sandbox.environment["RESCIND_CHAT_WEBHOOKS"])

    def request(self) -> Notify:
        """Post a message."""
        return Notify(webhook=self.hook, text="Certified.")

    async def snapshot(self) -> Any:
        return [each["body"] for each in await self.sandbox.get("/messages") if each["hook"] == self.hook]


class Sent:
    """All that one provider was ever asked for and has done."""

    def __init__(self, sandbox: FakeProviders, path: str, compares: str) -> None:
        self.sandbox, self.path, self.compares = sandbox, path, compares

    def text(self) -> SendSms:
        """Send a text message."""
        return SendSms(to="+491700000001", text="Certified.")

    def transfer(self) -> TransferMoney:
        """Transfer money."""
        accounts = {"source": "DE02100500000024290661", "target": "DE02300209000106531065"}
        return TransferMoney(**accounts, amount=4200, purpose="Certified")

    def event(self) -> PostEvent:
        """Post an event."""
        return PostEvent(webhook="ops", event="order.certified", data={"order": "O-1"})

    async def snapshot(self) -> Any:
        return await self.sandbox.get(self.path)
