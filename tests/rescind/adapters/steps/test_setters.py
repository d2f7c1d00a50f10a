"""A step with `restores` writes back what `state` read before the call, and never erases a later change."""

import asyncio
import time
from collections import Counter, defaultdict
from dataclasses import dataclass
from datetime import timedelta
from functools import partial
from typing import Annotated, Any

import pytest
from pydantic import SecretStr
from temporalio import activity
from temporalio.exceptions import ApplicationError

from rescind import Overwrite, Saga, Sensitive, ToolRefused, get_saga_report, idempotency_key, undoable
from rescind._core._timings import TIMINGS
from rescind.agents import undoable_tool
from tests.rescind.adapters.steps.app import App, call, get_outcome, in_saga, then_pause
from tests.rescind.encryption.vault import make_keys

ACTS_ON = ("customers/{customer}/plan",)
UNDONE, STUCK = "Later", "UndoIncomplete"


class Plans:
    """A provider with idempotency keys, which stores plans in lower case. A customer's name lists its faults."""

    def __init__(self) -> None:
        self.plans: dict[str, Any] = defaultdict(lambda: "basic", unset=None)
        self.writes: dict[str, list[Any]] = defaultdict(list)
        self.requests, self.keys = Counter[tuple[str, Any]](), set[str]()
        self.unread: dict[str, Any] = {}
        self.stale: dict[str, tuple[float, Any]] = {}

    def get(self, customer: str) -> Any:
        if (
            customer in self.unread
        ):  # the lag begins here, so that the first read is stale however late it comes
            self.stale[customer] = time.monotonic() + 2, self.unread.pop(customer)
        until, value = self.stale.get(customer, (0, None))
        return value if time.monotonic() < until else self.plans[customer]

    def set(self, customer: str, plan: Any) -> str:
        self.requests[customer, plan] += 1
        is_first, is_undo = self.requests[customer, plan] == 1, plan == "basic"
        if "unreachable" in customer and not is_undo:
            raise ConnectionError
        if "lagging" in customer and not is_undo:
            self.unread[customer] = self.plans[customer]
        if idempotency_key() not in self.keys and not ("deaf" in customer and is_undo):
            self.keys.add(idempotency_key())
            self.plans[customer] = plan.lower() if isinstance(plan, str) else plan
            self.writes[customer].append(plan)
        if "edited meanwhile" in customer and is_first:
            self.plans[customer] = "theirs"
        is_lost = "lost undo" in customer if is_undo else "lost call" in customer
        if (is_lost and is_first) or ("mute" in customer and not is_undo):
            raise ConnectionError
        return "ok"

    def declare(self, **options: Any) -> Any:
        @activity.defn
        def set_plan(customer: str, plan: str | None) -> str:
            return self.set(customer, plan)

        defaults = {"undo": set_plan, "state": self.get, "restores": "plan", "idempotent": True}
        undoable(set_plan, acts_on=ACTS_ON, **defaults | options)
        return set_plan


def set_plans(customer: str, *plans: str) -> Any:
    async def body() -> None:
        for plan in plans:
            await call("set_plan", customer, plan)

    return body


async def test_rollback_restores_the_old_value_or_asks_an_operator(app: App) -> None:
    cases = {
        "plain": (["pro"], UNDONE, "basic", ["pro", "basic"]),
        "unset": (["pro"], UNDONE, None, ["pro", None]),
        "unchanged": (["basic"], UNDONE, "basic", ["basic"]),
        "normalized": (["Pro"], UNDONE, "basic", ["Pro", "basic"]),
        "twice": (["pro", "team"], UNDONE, "basic", ["pro", "team", "pro", "basic"]),
        "repeated": (["pro", "pro"], UNDONE, "basic", ["pro", "pro", "basic"]),
        "and back": (["pro", "basic"], UNDONE, "basic", ["pro", "basic", "pro", "basic"]),
        "lagging": (["pro"], UNDONE, "basic", ["pro", "basic"]),
        "lost call": (["Pro"], UNDONE, "basic", ["Pro", "basic"]),
        "lost undo": (["pro"], UNDONE, "basic", ["pro", "basic"]),
        "mute": (["Pro"], "ActivityError", "basic", ["Pro", "basic"]),
        "lagging, normalized": (["Pro"], UNDONE, "basic", ["Pro", "basic"]),
        "unreachable": (["pro"], "ActivityError", "basic", ["basic"]),
        "lost call, edited meanwhile": (["pro"], STUCK, "theirs", ["pro"]),
        "deaf": (["pro"], STUCK, "pro", ["pro"]),
    }
    provider = Plans()

    async def roll_back(customer: str, plans: list[str]) -> tuple[Any, ...]:
        outcome = await app.run(in_saga(set_plans(customer, *plans), fail=True))
        return plans, outcome, provider.plans[customer], provider.writes[customer]

    async with app.serve(provider.declare(), cache=100):
        outcomes = await asyncio.gather(*(roll_back(name, case[0]) for name, case in cases.items()))
    assert dict(zip(cases, outcomes, strict=True)) == cases


async def test_later_change_is_kept(app: App) -> None:
    provider = Plans()
    async with app.serve(provider.declare(), cache=100):
        customers = ["outsider", "other plan", "same plan"]
        handles = [
            await app.start_paused(in_saga(then_pause(set_plans(c, "pro")), fail=True)) for c in customers
        ]
        provider.plans["outsider"] = "theirs"
        await app.run(in_saga(set_plans("other plan", "team")))
        await app.run(in_saga(set_plans("same plan", "pro")))
        for handle in handles:
            await handle.signal("resume")
        assert await asyncio.gather(*map(get_outcome, handles)) == [STUCK] * 3
    assert [provider.plans[customer] for customer in customers] == ["theirs", "team", "pro"]


async def test_committed_step_is_undone_from_its_encrypted_old_value(app: App) -> None:
    provider = Plans()
    provider.plans["ada"] = "legacy"
    async with app.serve(provider.declare(), operations=True, keys=make_keys("k1"), cache=100):
        handle = await app.start(in_saga(set_plans("ada", "pro")))
        await handle.result()
        (step,) = (await app.undo(handle)).steps
    assert (step.restoration and step.restoration.grade, provider.plans["ada"]) == ("exact", "legacy")


@dataclass
class Upload:
    """A request object."""

    customer: str
    logo: str


async def test_method_restores_bytes_through_a_separate_compensation_that_the_workflow_may_call(
    app: App,
) -> None:
    class Logos:
        def __init__(self) -> None:
            self.stored: dict[str, bytes] = defaultdict(lambda: b"\xff\x00old")

        @activity.defn
        async def upload(self, request: Upload) -> None:
            self.stored[request.customer] = request.logo.encode()

        @activity.defn
        async def restore(self, request: Upload, old: bytes) -> None:
            self.stored[request.customer] = old

        async def read(self, request: Upload) -> bytes:
            return self.stored[request.customer]

    async def undo_by_hand() -> None:
        await call("upload", Upload("bob", "new"))
        await call("restore", Upload("bob", "new"), b"\xff\x00old")

    undoable(
        Logos.upload, undo=Logos.restore, state=Logos.read, restores="old", acts_on=["logos"], idempotent=True
    )
    logos = Logos()
    async with app.serve(logos.upload, logos.restore, cache=100):
        assert await app.run(in_saga(lambda: call("upload", Upload("ada", "new")), fail=True)) == UNDONE
        assert await app.run(in_saga(undo_by_hand, fail=True)) == UNDONE
    assert logos.stored == dict.fromkeys(["ada", "bob"], b"\xff\x00old")


async def test_agents_tool_is_its_own_undo_after_a_lost_response(app: App) -> None:
    provider = Plans()

    def set_plan(customer: str, plan: str) -> str:
        return provider.set(customer, plan)

    def get_plan(customer: str) -> str:
        return provider.get(customer)

    tool = undoable_tool(
        set_plan, undo=set_plan, failed_if=lambda _: False, state=get_plan, restores="plan", acts_on=ACTS_ON
    )

    async def body() -> None:
        async with Saga() as saga:
            for customer in ("plain", "lost call"):
                await saga.step(tool, tool.request_type(customer=customer, plan="pro"))

    async with app.serve(tools=[tool], cache=100):
        assert await app.run(body) == "SagaUndone"
    assert provider.writes == {"plain": ["pro", "basic"], "lost call": ["pro", "basic"]}


async def test_old_value_is_masked_and_one_that_cannot_be_stored_prevents_the_call(app: App) -> None:
    pins: dict[str, Any] = {"ada": "old-secret", "bob": SecretStr("old-secret")}

    @activity.defn
    async def set_pin(customer: str, pin: Sensitive[str]) -> None:
        if pin == "old-secret":
            raise ApplicationError(f"{pin} was used before", non_retryable=True)
        pins[customer] = pin

    undoable(set_pin, undo=set_pin, state=pins.get, restores="pin", acts_on=["{customer}"], idempotent=True)
    async with app.serve(set_pin, cache=100):
        handle = await app.start(in_saga(lambda: call(set_pin, "ada", "new"), fail=True))
        assert await get_outcome(handle) == STUCK
        (step,) = (await get_saga_report(handle)).steps
        assert await app.run(in_saga(lambda: call(set_pin, "bob", "new"))) == "ActivityError"
    assert "••• was used before" in str(step.error)
    assert pins["bob"] == SecretStr("old-secret")


async def test_step_from_before_the_declaration_restores_only_a_recorded_old_value(app: App) -> None:
    provider = Plans()

    def declare(**options: Any) -> Any:
        @activity.defn
        async def set_plan(customer: str, plan: str) -> str:
            old = provider.get(customer)
            provider.set(customer, plan)
            return old if customer == "returns it" else "ok"

        undoable(set_plan, undo=set_plan, state=provider.get, acts_on=ACTS_ON, idempotent=False, **options)
        return set_plan

    async with app.serve(declare(undo_args=lambda args, old: [args.customer, old]), cache=100):
        handles = [await app.start(in_saga(set_plans(name, "pro"))) for name in ("returns it", "does not")]
        await asyncio.gather(*(handle.result() for handle in handles))
    async with app.serve(declare(restores="plan"), operations=True, cache=100):
        reports = await asyncio.gather(*map(app.undo, handles))
    assert [report.steps[0].state for report in reports] == ["undone", "stuck"]
    assert provider.writes == {"returns it": ["pro", "basic"], "does not": ["pro"]}


@pytest.mark.parametrize("undo_timeout", [60, 2], ids=["within the attempt", "in a later attempt"])
async def test_plain_state_is_read_again_before_an_undo_is_skipped(
    app: App, monkeypatch: pytest.MonkeyPatch, undo_timeout: int
) -> None:
    monkeypatch.setattr(TIMINGS, "default_provider_delay_seconds", 3)
    provider = Plans()
    options = {
        "undo_args": lambda args, _: [args.customer, "basic"],
        "undo_timeout": timedelta(seconds=undo_timeout),
    }
    async with app.serve(provider.declare(restores=None, **options), cache=100):
        bodies = set_plans("lagging", "pro"), set_plans("unchanged", "basic")
        outcomes = await asyncio.gather(*(app.run(in_saga(body, fail=True)) for body in bodies))
    assert (outcomes, provider.writes["unchanged"]) == ([STUCK, UNDONE], ["basic"])


async def test_undo_waits_for_a_late_request(app: App, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(TIMINGS, "default_provider_delay_seconds", 3)
    plans = {"ada": "basic"}

    @activity.defn
    async def set_plan(customer: str, plan: str) -> None:
        if plan == "pro" and activity.info().attempt == 1:
            asyncio.get_running_loop().call_later(2, plans.update, {customer: plan})
            raise TimeoutError
        plans[customer] = plan

    undoable(set_plan, undo=set_plan, state=plans.get, restores="plan", acts_on=ACTS_ON, idempotent=True)
    async with app.serve(set_plan, cache=100):
        assert await app.run(in_saga(set_plans("ada", "pro"), fail=True)) == UNDONE
    assert plans == {"ada": "basic"}


@pytest.mark.parametrize(
    ("options", "remedy"),
    [
        ({"restores": "tier"}, r"not a parameter of the undo set_plan\(customer, plan\)"),
        ({"restores": "tier", "undo": "set_plan"}, "not a parameter"),
        ({"restores": "tier", "undo_args": lambda args, _: [args.customer, None]}, "not a parameter"),
        ({"restores": "customer"}, "also names the resource"),
        ({"restores": True}, "takes the name"),
        ({"state": None}, "pass state="),
    ],
)
def test_declaration_that_cannot_restore_is_refused(options: dict[str, Any], remedy: str) -> None:
    with pytest.raises(ToolRefused, match=remedy):
        Plans().declare(**options)


@dataclass(frozen=True)
class Bank:
    """Its field has a mark, which Temporal's default converter cannot read."""

    iban: Annotated[str, "checked"]


@dataclass(frozen=True)
class SetBank:
    """A request object with a sensitive part."""

    customer: str
    bank: Sensitive[Bank]


async def test_old_value_of_a_nested_field_is_restored_intact_and_masked(app: App) -> None:
    ibans = {"ada": "DE-old-ada", "bob": "DE-old-bob"}

    @activity.defn
    async def set_bank(request: SetBank) -> None:
        if request.bank.iban == "DE-old-bob":
            raise ApplicationError(f"{request.bank.iban} is closed", type="Closed", non_retryable=True)
        ibans[request.customer] = request.bank.iban

    writes = Overwrite(
        "banks/{request.customer}",
        state=lambda request: ibans[request.customer],
        restores="request.bank.iban",
    )
    undoable(set_bank, undo=set_bank, writes=writes, idempotent=True, rejected=["Closed"])
    async with app.serve(set_bank, cache=100):
        handles = [
            await app.start(in_saga(partial(call, set_bank, SetBank(name, Bank("DE-new"))), fail=True))
            for name in ibans
        ]
        assert await asyncio.gather(*map(get_outcome, handles)) == [UNDONE, STUCK]
        (step,) = (await get_saga_report(handles[1])).steps
    assert ibans == {"ada": "DE-old-ada", "bob": "DE-new"}
    assert ("is closed" in step.error, "DE-old-bob" in step.error) == (True, False)
