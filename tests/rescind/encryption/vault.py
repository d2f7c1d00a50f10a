"""Tools that put a marker in every kind of field. `PLANTED` must be encrypted; `HIDDEN` must also be masked."""

import base64
from dataclasses import dataclass
from datetime import timedelta

from pydantic import BaseModel, Field
from temporalio import activity, workflow
from temporalio.exceptions import ApplicationError

from rescind import (
    Call,
    Receipt,
    Request,
    Restoration,
    Result,
    Retries,
    Risk,
    Saga,
    Sensitive,
    Tool,
    remember,
    undoable,
)
from rescind.evidence import Conflict, Refused


def make_keys(*ids: str, digest: str = "digest") -> str:
    """Return a key setting in which each key is derived from its ID."""
    seeds = {name: name for name in ids} | {"digest": digest}
    return " ".join(
        f"{name}:{base64.b64encode(seed.encode().ljust(32)).decode()}" for name, seed in seeds.items()
    )


class Deposit(Request):
    """`mode` selects how the tool or its compensation fails."""

    mode: str
    memo: str = Field(default_factory=lambda: "PLANTED-request")  # summaries omit a constant default
    iban: Sensitive[str]


class Deposited(Result):
    """A result with a sensitive field."""

    reference: str
    token: Sensitive[str]


class Balance(BaseModel):
    """A before-image with a sensitive field."""

    label: str
    pin: Sensitive[str]


class ProviderError(Exception):
    """An error whose message does not come from its `args`."""

    def __init__(self, iban: str) -> None:
        self.iban = iban

    def __str__(self) -> str:
        return f"PLANTED-error: no response for {self.iban}"


IBAN, TOKEN, PIN, CARD, CVV = (f"HIDDEN-{kind}" for kind in ("iban", "token", "pin", "card", "cvv"))
REFUNDS: list[str] = []


@activity.defn
async def deposit(call: Call[Deposit]) -> Deposited:
    activity.logger.warning("depositing to %s", call.request.iban)
    await remember(Balance(label="PLANTED-before", pin=PIN))
    if call.request.mode == "rejected":
        raise Refused(f"PLANTED-error: {call.request!r} with {PIN}") from KeyError(call.request.iban)
    if call.request.mode == "unknown":
        raise ProviderError(call.request.iban)
    return Deposited(reference="PLANTED-result", token=TOKEN)


@activity.defn
async def refund_deposit(receipt: Receipt[Deposit, Deposited]) -> Restoration:
    values = f"{receipt.call.request.iban} {receipt.result.token} {receipt.before_as(Balance)}"
    if receipt.call.request.mode == "conflict":
        raise Conflict(f"PLANTED-conflict {values}")
    REFUNDS.append(values)
    return Restoration.equivalent(f"PLANTED-restoration {values}")


DEPOSIT = Tool(
    name="vault.deposit",
    description="Deposit money.",
    forward=deposit,
    compensate=refund_deposit,
    is_reversible=True,
    retries=Retries(tries=1),
    risk=Risk.CRITICAL,
)


@activity.defn
async def read_deposit(call: Call[Deposit]) -> Deposited:
    return Deposited(reference="PLANTED-result", token=TOKEN)


READ = Tool(
    name="vault.read",
    description="Read a deposit.",
    forward=read_deposit,
    read_only=True,
    retries=Retries(tries=1),
)


@dataclass
class Card:
    """An existing activity's argument."""

    number: Sensitive[str]


@activity.defn
async def hold_card(card: Card, cvv: Sensitive[str]) -> str:
    return "PLANTED-hold"


@activity.defn
async def release_card(card: Card, cvv: Sensitive[str]) -> None:
    if activity.info().attempt == 1:
        raise ApplicationError(f"PLANTED-release {card} {cvv}")


undoable(hold_card, undo=release_card, idempotent=True, undo_idempotent=True, creates=True)


@workflow.defn(sandboxed=False)
class Deposits:
    """Runs one step for each mode."""

    @workflow.run
    async def run(self, modes: list[str]) -> str:
        async with Saga() as saga:
            for mode in modes:
                if mode == "card":
                    timeout = timedelta(minutes=1)
                    await workflow.execute_activity(
                        hold_card, args=[Card(CARD), CVV], start_to_close_timeout=timeout
                    )
                elif mode == "read":
                    await saga.step(READ, Deposit(mode=mode, iban=IBAN))
                elif mode == "fail":
                    raise ApplicationError(f"PLANTED-failure for {IBAN}", non_retryable=True)
                else:
                    await saga.step(DEPOSIT, Deposit(mode=mode, iban=IBAN), name=mode, ask=mode == "approved")
            await saga.commit()
        return "PLANTED-workflow"
