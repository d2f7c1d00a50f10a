"""Text messages and transfers against the sandbox: once for each key whatever happens, and an honest word of it."""

import uuid
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

import httpx
import pytest
from pydantic import ValidationError

from activities._http import Unreadable
from activities.payments import (
    TRANSFER_MONEY,
    TransferMoney,
    find_transfer,
    funds_are_there,
    transfer_money,
)
from activities.sms import SEND_SMS, SendSms
from rescind import Absent, Applied, Repeat, Risk, Tool
from rescind.evidence import REFUSED, Refused, classify_error
from rescind.parsing._validate_input import validate_new_input
from tests.rescind.tools.fake_providers import FakeProviders, make_call, timeouts_for


@dataclass(frozen=True)
class Kind:
    """One of the two providers."""

    tool: Tool[Any, Any]
    request: Callable[[str], Any]
    listed: str

    async def forward(self, call: Any) -> Any:
        """One attempt."""
        return await self.tool.forward(call)

    async def done(self, sandbox: FakeProviders, text: str) -> int:
        """How often the provider has done what carries this text."""
        return sum(text in each.values() for each in await sandbox.get(self.listed))


def sms(text: str) -> SendSms:
    return SendSms(to="+491700000001", text=text)


def money(purpose: str, source: str = "DE02AAAA1") -> TransferMoney:
    return TransferMoney(source=source, target="DE02BBBB2", amount=4200, purpose=purpose)


KINDS = [
    Kind(SEND_SMS, sms, "/sms/messages"),
    Kind(TRANSFER_MONEY, money, "/payments/transfers"),
]
both = pytest.mark.parametrize("kind", KINDS, ids=lambda kind: kind.tool.name)


@pytest.fixture
def text() -> str:
    return uuid.uuid4().hex


@both
async def test_twice_with_one_key_and_once_with_another(
    sandbox: FakeProviders, kind: Kind, text: str
) -> None:
    """Each key has one effect, and the second attempt gets the first one's result."""
    call = make_call(kind.request(text))
    assert await kind.forward(call) == await kind.forward(call)
    assert await kind.done(sandbox, text) == 1
    await kind.forward(make_call(kind.request(text)))
    assert await kind.done(sandbox, text) == 2


@both
@pytest.mark.parametrize("fault", ["error_after", "drop_after", "hang_after", "garbage", "no_http"])
async def test_retry_after_lost_response_takes_effect_once(
    sandbox: FakeProviders, kind: Kind, text: str, fault: str
) -> None:
    """It is unknown, and another attempt with the key does not do it again."""
    call = make_call(kind.request(text))
    await sandbox.inject_fault(kind.tool.name, fault)
    with timeouts_for(fault), pytest.raises((httpx.HTTPError, Unreadable)) as lost:
        await kind.forward(call)
    assert not classify_error(lost.value, kind.tool.proves).nothing_happened
    await kind.forward(call)
    assert await kind.done(sandbox, text) == 1


@both
@pytest.mark.parametrize(("fault", "proven"), [("refuse", True), ("throttled", True), ("drop_before", False)])
async def test_nothing_was_done(
    sandbox: FakeProviders, kind: Kind, text: str, fault: str, proven: bool
) -> None:
    """Nothing is there, and the error proves it where the provider has said so."""
    call = make_call(kind.request(text))
    await sandbox.inject_fault(kind.tool.name, fault)
    with pytest.raises(httpx.HTTPError) as failed:
        await kind.forward(call)
    assert classify_error(failed.value, kind.tool.proves).nothing_happened is proven
    assert await kind.done(sandbox, text) == 0


@both
async def test_missing_provider_url_is_rejected_with_variable_name(
    sandbox: FakeProviders, kind: Kind, text: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """It is refused with the name of what has to be set."""
    name = f"RESCIND_{kind.tool.name.partition('.')[0].upper()}_URL"
    monkeypatch.delenv(name)
    with pytest.raises(Refused, match=name):
        await kind.forward(make_call(kind.request(text)))


async def test_transfer_lookup_reports_absent_then_applied_and_raises_on_outage(
    sandbox: FakeProviders, text: str
) -> None:
    """Absent before, found after; no answer is no verdict."""
    call = make_call(money(text))
    assert await find_transfer(call) == Absent()
    made = await transfer_money(call)
    assert await find_transfer(call) == Applied(result=made)
    await sandbox.inject_fault("payments.find", "unavailable")
    with pytest.raises(httpx.HTTPStatusError):
        await find_transfer(call)


async def test_transfer_with_insufficient_funds_is_classified_as_rejected(
    sandbox: FakeProviders, text: str
) -> None:
    """The bank's 402 is a refusal: nothing happened, and no retry will help."""
    source = f"DE02{text[:16].upper()}"
    await sandbox.mark_sold_out("payments", source)
    with pytest.raises(httpx.HTTPStatusError, match="insufficient funds") as failed:
        await transfer_money(make_call(money(text, source)))
    assert classify_error(failed.value, TRANSFER_MONEY.proves) == REFUSED
    assert await find_transfer(make_call(money(text, source))) == Absent()


async def test_funds_check_rejects_emptied_account_and_is_retryable_on_outage(
    sandbox: FakeProviders, text: str
) -> None:
    """The check before the call refuses it, and changes nothing; without an answer it is no verdict."""
    source = f"DE03{text[:16].upper()}"
    call = make_call(money(text, source))
    await funds_are_there(call)
    await sandbox.inject_fault("payments.funds", "unavailable")
    with pytest.raises(httpx.HTTPStatusError) as away:
        await funds_are_there(call)
    assert classify_error(away.value, TRANSFER_MONEY.proves).try_again
    await sandbox.mark_sold_out("payments", source)
    with pytest.raises(Refused, match=f"{source} now has less than 42.00 EUR"):
        await funds_are_there(call)
    assert await find_transfer(call) == Absent()


def test_two_people_are_asked() -> None:
    """Both are irreversible and critical; only the bank can be asked before and afterwards."""
    for tool in (SEND_SMS, TRANSFER_MONEY):
        assert (tool.is_reversible, tool.risk) == (False, Risk.CRITICAL)
    assert (SEND_SMS.repeats, TRANSFER_MONEY.repeats) == (Repeat.DEDUPLICATED, Repeat.LOOKED_UP)
    assert (SEND_SMS.lookup, TRANSFER_MONEY.lookup) == (None, find_transfer)
    assert (SEND_SMS.check, TRANSFER_MONEY.check) == (None, funds_are_there)


@pytest.mark.parametrize("number", ["0170 1234567", "+0170123456", "+49", ""])
def test_invalid_phone_number_fails_validation(number: str) -> None:
    """It is refused before anything is sent."""
    with pytest.raises(ValueError, match="to"):
        SendSms(to=number, text="x")


@pytest.mark.parametrize(
    "account", ["DE89370400440532013001", "DE98370400440532013000", "GB82WEST12345698765423"]
)
def test_iban_with_bad_check_digits_is_rejected_only_in_new_input(account: str) -> None:
    """Its check digits say so before anybody is asked to approve it; what is on record stays readable."""
    plain = {"source": "GB82WEST12345698765432", "target": account, "amount": 1, "purpose": "Rent"}
    with pytest.raises(ValidationError, match="check digits"):
        validate_new_input(TransferMoney, plain)
    assert TransferMoney.model_validate(plain).target == account
