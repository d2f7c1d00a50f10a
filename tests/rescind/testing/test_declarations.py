"""Both checks name the statement of a declaration that is false or missing, and accept a true one."""

import asyncio
import dataclasses
import enum
import math
import uuid
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from typing import Any

import pytest
from pydantic import BaseModel
from temporalio import activity
from temporalio.api.common.v1 import WorkflowExecution
from temporalio.converter import (
    AdvancedJSONEncoder,
    CompositePayloadConverter,
    DataConverter,
    JSONPlainPayloadConverter,
    JSONTypeConverter,
)

from rescind import idempotency_key, undoable
from rescind.testing import Fault, Law, RunVerdict, Verdict, check_tool
from tests.rescind.testing.clubs import Club, InterruptibleClub, Join, PendingClub, RegionalClub

pytestmark = pytest.mark.release

LAG = 1.5
ENOUGH, TOO_SHORT = timedelta(seconds=LAG + 0.5), timedelta(seconds=0.1)
NO_LOOKUP = {"has_lookup": False}
ID_BY_MEMBER = {"effect_id": lambda args, _: args.member}
UNSURE = NO_LOOKUP | {"undo_if_unsure": True}


def sharing(**options: Any) -> Club:
    return Club(on_repeat="share", removes_by="member", **options)


async def find_failures(club: Club, ledger: str, **options: Any) -> dict[Law, str]:
    tool = club.declare(**options)
    report = await check_tool(tool, tool.request_type(member="ada"), club, ledger=ledger)
    return {check.law: check.why for check in report.failed}


@pytest.mark.parametrize(
    ("club", "options"),
    [
        (Club(), {}),
        (Club(on_repeat="decline"), {}),
        (Club(honours_keys=False), {"idempotent": False}),
        (Club(honours_keys=False), NO_LOOKUP | {"idempotent": False, "undo_idempotent": False}),
        (sharing(searches_by="member"), ID_BY_MEMBER),
        (sharing(), NO_LOOKUP | {"effect_id": lambda _, key: key}),
        (Club(lag=0.3), {"max_provider_delay": timedelta(minutes=5), "idempotent": False}),
        (Club(undo_lag=0.2), {}),
        (InterruptibleClub(), {}),
    ],
    ids=[
        "keys",
        "declined",
        "no keys",
        "no repeats",
        "shared",
        "shared with an ID",
        "lag",
        "slow undo",
        "partial call",
    ],
)
async def test_tool_with_true_declaration_passes(
    club: Club, options: dict[str, Any], test_ledger: str
) -> None:
    assert await find_failures(club, test_ledger, **options) == {}


@pytest.mark.parametrize(
    ("club", "options", "law", "statement"),
    [
        (Club(honours_keys=False), {}, Law.ONE_EFFECT, "`idempotent=True` is false"),
        (Club(removes_by="member"), NO_LOOKUP, Law.EXISTING_EFFECT, "`writes=GetOrCreate(...)`"),
        (Club(on_repeat="decline", removes_by="member"), UNSURE, Law.LOST_REQUEST, "`undo_if_unsure=True`"),
        (
            Club(searches_by="member"),
            {"lookup_by_key": True, "verify_within": TOO_SHORT},
            Law.LOST_REQUEST,
            "does not search by the key alone",
        ),
        (
            sharing(),
            {"effect_id": lambda *_: uuid.uuid4().hex},
            Law.EXISTING_EFFECT,
            "`writes=GetOrCreate(...)`",
        ),
        (Club(searches_by="member"), ID_BY_MEMBER, Law.EXISTING_EFFECT, "`writes=Create(...)`"),
        (Club(stale_reads=4), {}, Law.LAGGING_LOOKUP, "`max_provider_delay` is missing"),
        (Club(stale_reads=4), {"max_provider_delay": TOO_SHORT}, Law.LAGGING_LOOKUP, "0.1 s is too short"),
        (Club(stale_undo_reads=12), {"verify_within": TOO_SHORT}, Law.LAGGING_LOOKUP, "`verify_within`"),
        (InterruptibleClub(repairs=True), {}, Law.READ_ONLY_LOOKUP, "must only read"),
        (RegionalClub(), {}, Law.OTHER_INSTANCE, "`system` is missing"),
        (RegionalClub(), NO_LOOKUP | {"idempotent": False}, Law.OTHER_INSTANCE, "the undo reported"),
        (RegionalClub(), {"system": lambda _: "club"}, Law.OTHER_INSTANCE, "`system` is false"),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
@pytest.mark.one_case
async def test_tool_check_names_false_statement(
    club: Club, options: dict[str, Any], law: Law, statement: str, test_ledger: str, monkeypatch
) -> None:
    if law is Law.LAGGING_LOOKUP:  # otherwise, a busy machine could give up before the stale reads have ended
        monkeypatch.setattr("rescind.testing._lookup_checks._GRACE_SECONDS", 120)
    failures = await find_failures(club, test_ledger, **options)
    assert statement in failures.get(law, ""), failures


NO_KEYS = {"idempotent": False}


@pytest.mark.parametrize(
    ("club", "options", "law", "statement", "lookup", "advised"),
    [
        (sharing(), NO_LOOKUP, Law.EXISTING_EFFECT, "`writes=GetOrCreate(...)`", "member", ID_BY_MEMBER),
        (Club(on_repeat="decline", removes_by="member"), UNSURE, Law.LOST_REQUEST, "a lookup", "key", {}),
        (
            Club(on_repeat="decline", searches_by="member"),
            NO_KEYS | {"lookup_by_key": True, "verify_within": TOO_SHORT},
            Law.LOST_REQUEST,
            "`writes=CreateNamed(...)`",
            "member",
            NO_KEYS | {"lookup_by_key": False},
        ),
        (
            Club(stale_reads=4),
            NO_KEYS | {"retry_in_flight": True},
            Law.LAGGING_LOOKUP,
            "`max_provider_delay` (in place of retry_in_flight=True)",
            "key",
            NO_KEYS | {"max_provider_delay": timedelta(minutes=5)},
        ),
        (
            Club(stale_undo_reads=4),
            {"verify_within": timedelta(0)},
            Law.LAGGING_LOOKUP,
            "`verify_within`",
            "key",
            {"verify_within": timedelta(minutes=5)},
        ),
    ],
    ids=["shared effect", "unsure", "not by key", "lag", "slow undo"],
)
@pytest.mark.one_case
async def test_advice_of_the_tool_check_ends_the_problem(
    club: Club, options, law: Law, statement: str, lookup: str, advised, test_ledger: str, monkeypatch
) -> None:
    """`lookup` is what the advised lookup searches by."""
    if law is Law.LAGGING_LOOKUP:
        monkeypatch.setattr("rescind.testing._lookup_checks._GRACE_SECONDS", 120)

    async def check(club: Club, options: dict[str, Any]) -> Any:
        tool = club.declare(**options)
        return await check_tool(tool, tool.request_type(member="ada"), club, ledger=test_ledger)

    assert statement in {each.law: each.why for each in (await check(club, options)).laws}[law]
    report = (await check(dataclasses.replace(club, searches_by=lookup, rows=[]), advised)).require()
    assert statement not in {each.law: each.why for each in report.laws}[law]


async def test_lookup_that_reports_a_pending_effect_as_partial_passes(test_ledger: str) -> None:
    assert "partial=True" in str(await find_failures(PendingClub(hides_partial=True), test_ledger))
    assert await find_failures(PendingClub(), test_ledger) == {}


@pytest.mark.ci
async def test_tool_that_names_its_system_escalates_at_another_instance(test_ledger: str) -> None:
    club = RegionalClub()
    tool = club.declare(system=lambda _: club.region)
    report = await check_tool(tool, tool.request_type(member="ada"), club, ledger=test_ledger)
    assert {check.law: check.verdict for check in report.require().laws}[Law.OTHER_INSTANCE] is Verdict.PASSED


@pytest.mark.parametrize("settled_by", ["provider", "lookup"])
async def test_asynchronous_undo_fails_only_if_the_lookup_completes_it(
    settled_by: str, test_ledger: str
) -> None:
    payments: dict[str, str] = {}

    async def charge() -> str:
        payments.setdefault(idempotency_key(), "paid")
        return idempotency_key()

    async def refund(key: str) -> None:
        payments[key] = "refunding"
        if settled_by == "provider":
            asyncio.get_running_loop().call_later(0.03, payments.pop, key, None)

    async def find() -> str | None:
        key = idempotency_key()
        if payments.get(key) == "refunding":
            await asyncio.sleep(0.05)
            if settled_by == "lookup":
                del payments[key]
        return key if key in payments else None

    class Payments:
        """The payments by key."""

        async def snapshot(self) -> dict[str, str]:
            return dict(payments)

    tool = undoable(
        activity.defn(name=f"charge_{uuid.uuid4().hex}")(charge),
        undo=refund,
        undo_args=lambda _, key: [key],
        lookup=find,
        lookup_by_key=True,
        idempotent=True,
        verify_within=timedelta(seconds=120 if settled_by == "provider" else 0.5),
    )
    report = await check_tool(tool, tool.request_type(), Payments(), ledger=test_ledger)
    expected = [] if settled_by == "provider" else [Law.UNDONE_TWICE, Law.READ_ONLY_LOOKUP]
    assert [check.law for check in report.failed] == expected, report.failed


class Plan(enum.IntEnum):
    """An enumeration."""

    GOLD = 2


@dataclasses.dataclass
class Signup:
    """A dataclass with values that JSON lacks."""

    tenant: uuid.UUID
    plan: Plan
    seats: tuple[int, ...]
    starts: datetime


class Price(BaseModel):
    """A Pydantic model."""

    amount: Decimal


class ComplexEncoder(AdvancedJSONEncoder):
    """Writes complex numbers as text."""

    def default(self, o: Any) -> Any:
        return f"complex {o}" if isinstance(o, complex) else super().default(o)


class ComplexDecoder(JSONTypeConverter):
    """Reads them."""

    def to_typed_value(self, hint: type, value: Any) -> Any:
        return complex(value.split()[1]) if hint is complex else JSONTypeConverter.Unhandled


class ComplexConverter(CompositePayloadConverter):
    """An application's own converter."""

    def __init__(self) -> None:
        super().__init__(
            JSONPlainPayloadConverter(encoder=ComplexEncoder, custom_type_converters=[ComplexDecoder()])
        )


@pytest.mark.parametrize(
    ("value", "converter"),
    [
        (Signup(uuid.uuid4(), Plan.GOLD, (1, 2), datetime(2030, 1, 1, tzinfo=UTC)), None),
        (uuid.uuid4(), None),
        (b"\xff", None),
        (Price(amount=Decimal("1.10")), None),
        (WorkflowExecution(workflow_id="protobuf"), None),
        (1 + 2j, DataConverter(payload_converter_class=ComplexConverter)),
    ],
    ids=lambda value: type(value).__name__,
)
async def test_activity_receives_and_returns_what_temporal_converts(
    value: Any, converter: DataConverter | None, test_ledger: str
) -> None:
    rows: dict[str, Any] = {}

    async def store(item: Any) -> Any:
        assert item == value
        return rows.setdefault(idempotency_key(), item)

    async def drop(item: Any) -> None:
        rows.pop(next(reversed(rows), ""), item)

    class Rows:
        """The stored values."""

        async def snapshot(self) -> dict[str, Any]:
            return dict(rows)

    store.__annotations__ = {"item": type(value), "return": type(value)}
    drop.__annotations__["item"] = type(value)
    tool = undoable(
        activity.defn(name=f"store_{uuid.uuid4().hex}")(store),
        undo=drop,
        lookup=lambda: rows.get(idempotency_key()),
        idempotent=False,
    )
    request = tool.request_type(item=value)
    (await check_tool(tool, request, Rows(), ledger=test_ledger, data_converter=converter)).require()


REPEATED, REQUEST_LOST, EARLY = Fault.REPEATED, Fault.REPEATED_REQUEST_LOST, Fault.LOOKUP_LAGS
LOST_WORK, SILENT = RunVerdict.LOST_WORK, RunVerdict.SILENT

SAGAS: dict[str, tuple[Club, dict[str, Any], tuple[Fault, RunVerdict, str] | None]] = {
    "keys": (Club(), {}, None),
    "declined": (Club(on_repeat="decline"), {}, None),
    "shared": (sharing(searches_by="member"), ID_BY_MEMBER, None),
    "shared without an ID": (
        sharing(searches_by="member"),
        {},
        (REPEATED, LOST_WORK, "`writes=GetOrCreate(...)`"),
    ),
    "lag": (Club(lag=LAG), {"max_provider_delay": ENOUGH, "idempotent": False}, None),
    "no lookup": (Club(removes_by="member"), NO_LOOKUP, (REPEATED, LOST_WORK, "`writes=GetOrCreate(...)`")),
    "unsure": (
        Club(on_repeat="decline", removes_by="member"),
        UNSURE,
        (REQUEST_LOST, LOST_WORK, "`undo_if_unsure=True`"),
    ),
    "not by key": (
        Club(on_repeat="decline", searches_by="member"),
        {"lookup_by_key": True, "idempotent": False},
        (REQUEST_LOST, LOST_WORK, "`writes=CreateNamed(...)`"),
    ),
    "second effect": (Club(searches_by="member"), ID_BY_MEMBER, (REPEATED, SILENT, "an effect of its own")),
    "undeclared lag": (Club(lag=math.inf), {}, (EARLY, SILENT, "`max_provider_delay` is missing")),
    "no keys": (Club(honours_keys=False), {}, (Fault.LOST_ONCE, RunVerdict.DIFFERENT, "`idempotent=True`")),
}


@pytest.mark.parametrize("name", SAGAS)
@pytest.mark.one_case
async def test_saga_check_names_false_statement_and_accepts_true_one(check_rescind_saga, name: str) -> None:
    club, options, wrong = SAGAS[name]
    club.declare(**options)
    report = await check_rescind_saga(
        Join,
        lambda: (club.name, uuid.uuid4().hex),
        lambda arguments: club.read_member(arguments[1]),
        activities=club.activities,
        faults=[wrong[0]] if wrong else [REPEATED, REQUEST_LOST, EARLY],
    )
    if wrong is None:
        assert len(report.require().points) == 3
    else:
        assert [(point.fault, point.found) for point in report.wrong] == [wrong[:2]], str(report)
        assert wrong[2] in report.wrong[0].advice, str(report)
