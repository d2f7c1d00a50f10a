"""Steps in Redis, declared as the manual recommends, are never wrong, although redis-py resends requests by itself."""

from collections.abc import Iterator
from dataclasses import replace
from datetime import timedelta
from typing import Any

import pytest
import redis
from pydantic import BaseModel
from redis.backoff import NoBackoff
from redis.retry import Retry
from temporalio import activity

from rescind import idempotency_key, remember_blocking, remembered, undoable
from rescind.evidence import Conflict
from tests.support.exemptions import count_exemptions
from tests.system.field.proxy import FaultyProxy
from tests.system.field.servers import PASSWORD, run_redis
from tests.system.field.trial import (
    EXISTING,
    REFUSED,
    Case,
    Operation,
    Run,
    assert_faults_were_injected,
    assert_none,
    build_cases,
    run_trial,
    select,
)

pytestmark = [pytest.mark.trial, pytest.mark.timeout(3600)]

DELAY = timedelta(seconds=30)
CONTROLS = ("queue_job_with_resends", "swap_plan_with_resends")
SENT_ONCE = ("enable_feature_without_resends", "set_plan_without_resends")

# The step's key stays after the undo, so that a late copy of the request is dropped.
ADD = """if redis.call('exists', KEYS[2]) == 0 then
    redis.call('incrby', KEYS[1], ARGV[1]); redis.call('set', KEYS[2], 'applied') end"""
SUBTRACT = """if redis.call('get', KEYS[2]) == 'applied' then
    redis.call('decrby', KEYS[1], ARGV[1]); redis.call('set', KEYS[2], 'undone') end"""


class Plan(BaseModel):
    """A before-image."""

    value: str


class NameTaken(Exception):
    """The key exists already."""


def declare_counter(name: str, client: redis.Redis) -> list[Any]:
    """A counter with keys in both directions."""

    @activity.defn(name=name)
    def add_credits(user: str, cents: int) -> str:
        client.eval(ADD, 2, f"credits:{user}", f"step:{idempotency_key()}", cents)
        return idempotency_key()

    def find_credits() -> str | None:
        return idempotency_key() if client.get(f"step:{idempotency_key()}") == "applied" else None

    @activity.defn(name=f"undo_{name}")
    def remove_credits(user: str, cents: int, key: str) -> None:
        client.eval(SUBTRACT, 2, f"credits:{user}", f"step:{key}", cents)

    undoable(
        add_credits,
        undo=remove_credits,
        lookup=find_credits,
        lookup_by_key=True,
        idempotent=True,
        detect_conflicts=False,
    )
    return [add_credits, remove_credits]


def declare_set_member(name: str, client: redis.Redis, **options: Any) -> list[Any]:
    """A get-or-create."""

    @activity.defn(name=name)
    def enable_feature(user: str) -> None:
        client.sadd(f"features:{user}", "beta")

    def find_feature(user: str) -> bool | None:
        return bool(client.sismember(f"features:{user}", "beta")) or None

    @activity.defn(name=f"undo_{name}")
    def disable_feature(user: str) -> None:
        client.srem(f"features:{user}", "beta")

    undoable(
        enable_feature,
        undo=disable_feature,
        lookup=find_feature,
        lookup_by_key=False,
        idempotent=True,
        effect_id=lambda args, _: args.user,
        **options,
    )
    return [enable_feature, disable_feature]


def declare_stream_entry(name: str, client: redis.Redis, **options: Any) -> list[Any]:
    """A call that is not idempotent, with the key in a searchable field."""

    @activity.defn(name=name)
    def queue_job(user: str) -> str:
        return client.xadd(f"jobs:{user}", {"key": idempotency_key()})

    def find_job(user: str) -> str | None:
        return next(
            (entry for entry, job in client.xrange(f"jobs:{user}") if job["key"] == idempotency_key()), None
        )

    @activity.defn(name=f"undo_{name}")
    def drop_job(user: str, entry: str) -> None:
        client.xdel(f"jobs:{user}", entry)

    undoable(
        queue_job,
        undo=drop_job,
        lookup=find_job,
        lookup_by_key=True,
        idempotent=False,
        **options,
    )
    return [queue_job, drop_job]


def declare_unique_name(name: str, client: redis.Redis) -> list[Any]:
    """A create that is rejected if its name is taken. The undo would delete anybody's entry."""

    @activity.defn(name=name)
    def claim_name(user: str) -> None:
        if not client.set(f"name:{user}", idempotency_key(), nx=True):
            raise NameTaken(user)

    def find_name(user: str) -> bool | None:
        return client.get(f"name:{user}") == idempotency_key() or None

    @activity.defn(name=f"undo_{name}")
    def release_name(user: str) -> None:
        client.delete(f"name:{user}")

    undoable(
        claim_name,
        undo=release_name,
        lookup=find_name,
        lookup_by_key=True,
        idempotent=False,
        rejected=[NameTaken],
    )
    return [claim_name, release_name]


def declare_setter(name: str, client: redis.Redis, *, stores_old_value: bool, **options: Any) -> list[Any]:
    """A setter that either stores the old value first, or takes it from the server's response."""

    @activity.defn(name=name)
    def set_plan(user: str, plan: str) -> str:
        if not stores_old_value:
            return client.set(f"plan:{user}", plan, get=True)
        before = remember_blocking(Plan(value=client.get(f"plan:{user}")))
        client.set(f"plan:{user}", plan)
        return before.value

    def find_plan(user: str, plan: str) -> str | None:
        before = remembered(Plan)
        return before.value if before and before.value != plan == client.get(f"plan:{user}") else None

    @activity.defn(name=f"undo_{name}")
    def restore_plan(user: str, plan: str, old: str) -> None:
        if client.get(f"plan:{user}") not in (plan, old):
            raise Conflict("the plan has changed")
        client.set(f"plan:{user}", old)

    if stores_old_value:
        options |= {"lookup": find_plan, "lookup_by_key": False, "effect_id": lambda args, result: None}
    else:  # the compensation checks for conflicts itself, and accepts the old value
        options |= {"detect_conflicts": False, "undo_idempotent": True}
    undoable(
        set_plan,
        undo=restore_plan,
        idempotent=stores_old_value,
        acts_on=("plans/{user}",),
        lock=True,
        **options,
    )
    return [set_plan, restore_plan]


@pytest.fixture(scope="module")
def port() -> Iterator[int]:
    with run_redis() as port:
        yield port


@pytest.fixture(scope="module")
async def runs(port: int, stack_environment: dict[str, str]) -> list[Run]:
    def connect(port: int, **options: Any) -> redis.Redis:
        return redis.Redis("127.0.0.1", port, decode_responses=True, **options)

    def prepare(user: str) -> None:
        admin.set(f"plan:{user}", "pro" if user.endswith(EXISTING) else "free")
        if user.endswith(EXISTING):
            admin.sadd(f"features:{user}", "beta")
            admin.set(f"name:{user}", "another owner")

    kinds = {
        "add_credits": ((35,), lambda user: int(admin.get(f"credits:{user}") or 0), 35),
        "enable_feature": ((), lambda user: admin.scard(f"features:{user}"), 1),
        "queue_job": ((), lambda user: admin.xlen(f"jobs:{user}"), 1),
        "set_plan": (("pro",), lambda user: admin.get(f"plan:{user}"), "pro"),
    }

    def operation(name: str, kind: str = "") -> Operation:
        """The attempts are limited, because a rejection proves nothing if the client may have resent the request."""
        arguments, read, applied = kinds[kind or name]
        return Operation(name, arguments, proxy, prepare, read, applied, attempts=3)

    async with FaultyProxy("redis", port) as proxy:
        with (
            connect(port, username="admin", password=PASSWORD) as admin,
            connect(proxy.port) as default,
            connect(proxy.port, retry=Retry(NoBackoff(), 0)) as sends_once,
        ):
            activities = [
                *declare_counter("add_credits", default),
                *declare_set_member("enable_feature", default, max_provider_delay=DELAY),
                *declare_setter("set_plan", default, stores_old_value=True, max_provider_delay=DELAY),
                *declare_stream_entry("queue_job", sends_once, rejected=[redis.ResponseError]),
                *declare_setter(
                    "swap_plan", sends_once, stores_old_value=False, rejected=[redis.ResponseError]
                ),
                *declare_unique_name("claim_name", sends_once),
                *declare_set_member(SENT_ONCE[0], sends_once, rejected=[redis.ResponseError]),
                *declare_setter(
                    SENT_ONCE[1], sends_once, stores_old_value=True, rejected=[redis.ResponseError]
                ),
                *declare_stream_entry(CONTROLS[0], default, max_provider_delay=DELAY),
                *declare_setter(CONTROLS[1], default, stores_old_value=False, max_provider_delay=DELAY),
            ]
            recommended = [*map(operation, kinds), operation("swap_plan", "set_plan")]
            # A rejection ends the retries if the client sends each request once, so these need no limit.
            sent_once = [
                replace(operation(name, name.removesuffix("_without_resends")), attempts=0)
                for name in SENT_ONCE
            ]
            recommended += sent_once
            claim = Operation("claim_name", (), proxy, prepare, lambda user: admin.exists(f"name:{user}"), 1)
            existing = [operation("enable_feature"), operation("set_plan"), *sent_once, claim]
            cases = build_cases(recommended, earlier=(operation("add_credits"),))
            cases += build_cases(recommended, user=REFUSED, endings=["commit"])
            cases += build_cases(existing, user=EXISTING, endings=["later failure"])
            cases.append(Case(operation(CONTROLS[0], "queue_job"), "lost response", "commit"))
            cases.append(Case(operation(CONTROLS[1], "set_plan"), "lost response", "later failure"))
            return await run_trial(cases, activities, stack_environment)


def test_no_run_is_wrong_or_hangs(runs: list[Run]) -> None:
    assert_none(
        run for run in runs if run.case.operation.name not in CONTROLS and run.verdict in ("wrong", "hangs")
    )


def test_lookup_by_key_is_verified_or_alerts_of_an_unanswered_undo(runs: list[Run]) -> None:
    keyed = select(runs, "add_credits", "queue_job")
    assert_none(run for run in select(runs, "add_credits") if run.verdict != "right")
    assert_none(run for run in keyed if run.verdict != "right" and not run.has_reported_unanswered_undo)
    assert_none(
        run
        for run in keyed
        if run.case.ending == "commit" and run.has_committed == (run.case.user == REFUSED)
    )


@count_exemptions("field runs")
def test_idempotent_call_needs_an_operator_only_if_a_late_copy_follows_its_undo(runs: list[Run]) -> None:
    """No lookup can verify the undo of a setter that wrote the value which was already there."""
    assert_none(
        run
        for run in select(runs, "enable_feature", "set_plan")
        if run.verdict
        != ("unverified" if (run.case.operation.name, run.case.user) == ("set_plan", EXISTING) else "right")
        and not run.has_reported_late_request
    )


@count_exemptions("field runs")
def test_idempotent_call_without_resends_is_verified_or_alerts_of_a_late_request_or_unanswered_undo(
    runs: list[Run],
) -> None:
    """These steps have the default provider delay."""
    assert_none(
        run
        for run in select(runs, *SENT_ONCE)
        if run.verdict
        != ("unverified" if (run.case.operation.name, run.case.user) == (SENT_ONCE[1], EXISTING) else "right")
        and not (run.has_reported_late_request or run.has_reported_unanswered_undo)
    )


def test_idempotent_call_without_resends_commits_unless_the_server_refuses_it(runs: list[Run]) -> None:
    commits = [run for run in select(runs, *SENT_ONCE) if run.case.ending == "commit"]
    assert_none(run for run in commits if run.has_committed == (run.case.user == REFUSED))


def test_create_whose_name_is_taken_leaves_the_existing_entry(runs: list[Run]) -> None:
    assert_none(run for run in select(runs, "claim_name") if run.verdict != "right")


@pytest.mark.parametrize("name", CONTROLS)
def test_resent_call_that_is_not_idempotent_goes_wrong(runs: list[Run], name: str) -> None:
    """These controls show why the manual says to turn the client's retries off."""
    assert [run.verdict for run in select(runs, name)] == ["wrong"]


def test_every_fault_was_injected(runs: list[Run]) -> None:
    assert_faults_were_injected(runs)
