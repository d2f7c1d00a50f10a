"""Steps with one mistake each, and correct ones that look similar. Their provider is a list for each account."""

import time
import uuid
from dataclasses import dataclass, field
from datetime import timedelta
from itertools import takewhile

from temporalio import activity, workflow
from temporalio.common import RetryPolicy
from temporalio.exceptions import ApplicationError

from rescind import (
    Absent,
    Applied,
    Call,
    Receipt,
    Request,
    Restoration,
    Result,
    Retries,
    Saga,
    Tool,
    idempotency_key,
    undoable,
)
from rescind.evidence import Refused

PAGE_SIZE = 100
LAG_SECONDS = 1.5


@dataclass
class Record:
    """A row of the provider."""

    kind: str
    key: str = ""
    id: str = field(default_factory=lambda: uuid.uuid4().hex)
    created_at: float = field(default_factory=time.monotonic)


RECORDS = dict[str, list[Record]]()
PLANS = dict[str, str]()
ACTIVITIES = []


def open_account():
    account = uuid.uuid4().hex
    RECORDS[account], PLANS[account] = [Record("deposit")], "basic"
    return account


def read_account(account):
    return {"records": [record.kind for record in RECORDS[account]], "plan": PLANS[account]}


def search(account, **fields):
    return [each for each in RECORDS[account] if fields.items() <= vars(each).items()]


def create(account, kind, key):
    if not (key and search(account, key=key)):
        RECORDS[account].append(Record(kind, key))
    return search(account, key=key)[-1].id


def get_first_id(records):
    return records[0].id if records else None


def pay(account: str) -> str:
    return create(account, "payment", idempotency_key())


def pay_without_key(account: str) -> str:
    return create(account, "payment", "")


def pay_once(account: str) -> str:
    if search(account, kind="payment") and not find(account):
        raise ApplicationError("already paid", type="Declined")
    return pay(account)


def pay_or_say_duplicate(account: str) -> str:
    return "duplicate" if find(account) else pay(account)


def capture(account: str) -> str:
    RECORDS[account] = [record for record in RECORDS[account] if record.kind != "payment"]
    return create(account, "capture", idempotency_key())


def remove(account: str, record: str) -> None:
    RECORDS[account] = [each for each in RECORDS[account] if each.id != record]


def remove_known(account: str, record: str) -> None:
    if not search(account, id=record):
        raise ApplicationError("no such payment", type="Declined", non_retryable=True)
    remove(account, record)


def remove_or_ask(account: str, record: str) -> None:
    if record == "duplicate":
        raise Refused("only the provider's support can find this payment")
    remove(account, record)


def remove_with_later(account: str, record: str) -> None:
    RECORDS[account] = list(takewhile(lambda each: each.id != record, RECORDS[account]))


def find(account):
    return get_first_id(search(account, key=idempotency_key()))


def find_late(account):
    found = search(account, key=idempotency_key())
    return get_first_id([each for each in found if time.monotonic() > each.created_at + LAG_SECONDS])


def find_on_first_page(account):
    return get_first_id([each for each in RECORDS[account][:PAGE_SIZE] if each.key == idempotency_key()])


def find_with_ignored_filter(account):
    idempotency_key()
    return get_first_id(search(account, kind="payment"))


def join(account: str) -> None:
    if not search(account, kind="member"):
        create(account, "member", "")


def leave(account: str) -> None:
    RECORDS[account] = [each for each in RECORDS[account] if each.kind != "member"]


def set_plan(account: str, plan: str = "pro") -> str:
    previous, PLANS[account] = PLANS[account], plan
    return previous


def restore_plan(account: str, previous: str) -> None:
    PLANS[account] = previous


def pay_with_fee(account: str) -> str:
    create(account, "fee", idempotency_key())
    return create(account, "payment", f"{idempotency_key()}-payment")


def declare(name, do, undo, lookup=None, **options):
    def run(account: str):
        return do(account)

    run.__annotations__ = {"account": str, "return": do.__annotations__["return"]}
    ACTIVITIES.append(activity.defn(name=f"further_{name}")(run))
    by_key = {"lookup": lookup, "lookup_by_key": True, "verify_within": timedelta(0)}
    claims = by_key if lookup else {"undo_idempotent": True}
    defaults = {"idempotent": True, "rejected": ["Declined"], "max_provider_delay": timedelta(0)}
    undoable(ACTIVITIES[-1], undo=undo, **defaults | claims | options)


BY_NAME = {"lookup_by_key": False, "creates": True}
NO_KEYS = {"idempotent": False}
SETTER = {"state": lambda account: PLANS[account], "acts_on": ("plans/{account}",)}

declare("pay", pay, remove, find)
declare("pay_once", pay_once, remove, find)
declare("capture", capture, remove, find)
declare("lags", pay, remove, find_late, max_provider_delay=timedelta(seconds=LAG_SECONDS))
declare("resends", pay, remove, pay)
declare("first_page", pay, remove, find_on_first_page)
declare("ignored_filter", pay, remove, find_with_ignored_filter)
declare("raises_for_nothing", pay, remove, lambda account: search(account, key=idempotency_key())[0].id)
declare("returns_false", pay, remove, lambda account: find(account) or False)
declare("wrong_type", pay, remove, lambda account: find(account) and {"id": find(account)})
declare("blind", pay, remove, lambda account: get_first_id(search(account, id=idempotency_key())))
declare("unsent_key", pay_without_key, remove, find, **NO_KEYS)
declare("any_record", pay_without_key, remove, lambda account: RECORDS[account][-1].id, **BY_NAME | NO_KEYS)
declare(
    "by_kind",
    pay_without_key,
    remove,
    lambda account: get_first_id(search(account, kind="payment")),
    **BY_NAME | NO_KEYS,
)
declare(
    "wrong_id",
    pay,
    remove,
    lambda account: find(account) and idempotency_key(),
    undo_retries=Retries(tries=2),
    **NO_KEYS,
)
declare("lost_id", pay_or_say_duplicate, remove, creates=True)
declare("declined_id", pay_or_say_duplicate, remove_known, creates=True)
declare("asks_operator", pay_or_say_duplicate, remove_or_ask, creates=True)
declare("own_write", set_plan, restore_plan, detect_conflicts=False)
declare("own_write_with_state", set_plan, restore_plan, **SETTER)
declare("setter", set_plan, restore_plan, restores="previous", **SETTER)
declare("unshared", join, leave, lambda account: get_first_id(search(account, kind="member")), **BY_NAME)
declare(
    "shared",
    join,
    leave,
    lambda account: get_first_id(search(account, kind="member")),
    effect_id=lambda args, _: args.account,
    lookup_by_key=False,
)
declare("removes_both", pay, remove_with_later, find)
declare("false_decline", pay, remove, find, refused=["ConnectionError"])
declare("idle_undo", pay, lambda: None, find, verify_within=timedelta(seconds=1))
declare("partial_undo", pay_with_fee, remove, find, verify_within=timedelta(seconds=1))
declare("unnoticed_fee", pay_with_fee, remove, creates=True)
declare(
    "lossy_state",
    set_plan,
    restore_plan,
    restores="previous",
    **SETTER | {"state": lambda account: PLANS[account].upper()},
)


@activity.defn(name="agent__further__model_request")
async def ask_model(_account: str) -> None:
    """Has the name of pydantic-ai's activity."""


ACTIVITIES.append(ask_model)


class SeatRequest(Request):
    """Names the account."""

    account: str


class Seat(Result):
    """Names the record."""

    id: str


@activity.defn
async def further_take_seat(call: Call[SeatRequest]) -> Seat:
    return Seat(id=create(call.request.account, "seat", call.key))


@activity.defn
async def further_free_seat(receipt: Receipt[SeatRequest, Seat]) -> Restoration:
    remove(receipt.call.request.account, receipt.result.id)
    return Restoration.exact()


@activity.defn
async def further_find_seat(call: Call[SeatRequest]) -> Applied[Seat] | Absent:
    """Reads only the first page."""
    found = [each for each in RECORDS[call.request.account][:PAGE_SIZE] if each.key == call.key]
    return Applied(result=Seat(id=found[0].id)) if found else Absent()


SEAT = Tool(
    name="further.take_seat",
    description="Take a seat, which the undo frees.",
    forward=further_take_seat,
    compensate=further_free_seat,
    lookup=further_find_seat,
    is_reversible=True,
    max_provider_delay=timedelta(0),
)


@workflow.defn(name="FurtherRunSteps", sandboxed=False)
class RunSteps:
    """Calls the named steps in a saga."""

    @workflow.run
    async def run(self, account: str, names: list[str]) -> None:
        retries = RetryPolicy(initial_interval=timedelta(seconds=0.1), maximum_attempts=2)
        async with Saga() as saga:
            for name in names:
                if name == "seat":
                    await saga.step(SEAT, SeatRequest(account=account))
                    continue
                await workflow.execute_activity(
                    ask_model if name == "model" else f"further_{name}",
                    account,
                    start_to_close_timeout=timedelta(seconds=30),
                    retry_policy=retries,
                )
            await saga.commit()
