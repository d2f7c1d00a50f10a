"""A fake bank with idempotent, irreversible transfers and a lookup by key."""

import secrets

from fastapi import APIRouter
from pydantic import BaseModel, ConfigDict, Field

from embedded.sandbox.answers import Key, Stored, refused, said
from embedded.sandbox.keys import answered, digest_of, keep_answer
from embedded.sandbox.storage import Connection, find, find_all, put

SYSTEM = "payments"
IBAN = r"^[A-Z]{2}[0-9]{2}[A-Z0-9]{4,30}$"
routes = APIRouter(prefix="/payments", tags=["payments"])


class NewTransfer(BaseModel):
    """A transfer to be made."""

    model_config = ConfigDict(extra="forbid")
    source: str = Field(pattern=IBAN)
    target: str = Field(pattern=IBAN)
    amount: int = Field(ge=1, description="In the currency's smallest unit.")
    currency: str = Field(default="eur", pattern=r"^[a-z]{3}$")
    purpose: str = Field(min_length=1, max_length=140)


class Transfer(NewTransfer):
    """A transfer that was made."""

    id: str


@routes.post("/transfers", status_code=201, responses=said(402, 422))
async def make_transfer(new: NewTransfer, key: Key, storage: Stored) -> Transfer:
    """Transfer once per key. Responds with 402 if a balance set by `PUT /admin/stock/payments/...` is too low."""
    async with storage.transaction() as connection:
        if previous := await answered(connection, SYSTEM, key, digest_of(new)):
            return Transfer.model_validate(previous)
        await _debit_account(connection, new)
        transfer = Transfer(id=f"tr_{secrets.token_hex(8)}", **new.model_dump())
        await put(connection, SYSTEM, transfer.id, transfer.model_dump(mode="json"), key)
        await keep_answer(connection, SYSTEM, key, transfer.model_dump(mode="json"))
        return transfer


@routes.get("/transfers")
async def list_transfers(storage: Stored) -> list[Transfer]:
    """List all transfers, sorted by ID."""
    return [Transfer.model_validate(state) for state in await find_all(storage, SYSTEM)]


@routes.get("/transfers/by-key/{key}", responses=said(404))
async def find_transfer(key: str, storage: Stored) -> Transfer:
    """Return the transfer for this key."""
    row = await find(storage, SYSTEM, key=key)
    if row is None:
        raise refused(404, "unknown_transfer", f"No transfer was made with the key {key}.")
    return Transfer.model_validate(row["state"])


class Funds(BaseModel):
    """The result of a funds check, which does not reveal the balance."""

    available: bool


@routes.get("/accounts/{account}/funds")
async def confirm_funds(account: str, amount: int, storage: Stored) -> Funds:
    """Check that the account covers `amount`, in the currency's smallest unit."""
    rows = await storage.rows("select left_over from stock where (system, name) = (%s, %s)", SYSTEM, account)
    return Funds(available=all(row["left_over"] >= amount for row in rows))


async def _debit_account(connection: Connection, new: NewTransfer) -> None:
    """Debit the source account if it has a balance set."""
    cursor = await connection.execute(
        "select left_over from stock where (system, name) = (%s, %s) for update", (SYSTEM, new.source)
    )
    row = await cursor.fetchone()
    if row is None:
        return
    if row["left_over"] < new.amount:
        raise refused(
            402, "insufficient_funds", f"{new.source} has insufficient funds. Nothing was transferred."
        )
    await connection.execute(
        "update stock set left_over = left_over - %s where (system, name) = (%s, %s)",
        (new.amount, SYSTEM, new.source),
    )
