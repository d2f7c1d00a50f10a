"""The shortest declaration of a payment is safe with httpx, if requests and responses get lost or arrive late."""

from datetime import timedelta
from typing import Any

import httpx
import pytest
from temporalio import activity

from rescind import idempotency_key, undoable
from tests.system.field.proxy import FaultyProxy
from tests.system.field.trial import (
    Operation,
    Run,
    assert_faults_were_injected,
    assert_none,
    build_cases,
    run_trial,
    select,
)

pytestmark = pytest.mark.timeout(900)

SHORT_FORM, CONTROL = "charge_in_short_form", "charge_without_delay"


def declare_payment(name: str, client: httpx.Client, **options: Any) -> list[Any]:
    """Return the activities of a payment, which is a booking at the fake flight supplier."""

    @activity.defn(name=name)
    def charge(user: str) -> str:
        booking, headers = {"flight": "LH1", "passenger": user}, {"Idempotency-Key": idempotency_key()}
        return client.post("/bookings", json=booking, headers=headers).raise_for_status().json()["reference"]

    @activity.defn(name=f"refund_{name}")
    def refund(user: str, payment: str) -> None:
        client.delete(
            f"/bookings/{payment}", params={"user": user}
        ).raise_for_status()  # the proxy reads the user

    def find_payment() -> str | None:
        response = client.get(f"/bookings/by-key/{idempotency_key()}")
        return None if response.status_code in (404, 410) else response.raise_for_status().json()["reference"]

    undoable(
        charge,
        undo=refund,
        lookup=find_payment,
        idempotent=True,
        **options,
    )
    return [charge, refund]


@pytest.fixture(scope="module")
async def runs(stack_environment: dict[str, str]) -> list[Run]:
    """Every fault with every ending, for the short form and for the same with a delay of zero."""
    url = httpx.URL(stack_environment["RESCIND_FLIGHTS_URL"])

    def count_payments(user: str) -> int:
        bookings = provider.get("/bookings").raise_for_status().json()
        return sum(each["passenger"] == user and each["status"] == "booked" for each in bookings)

    async with FaultyProxy("http", url.port) as proxy:
        operations = [
            Operation(name, (), proxy, lambda _: None, count_payments, applied=1)
            for name in (SHORT_FORM, CONTROL)
        ]
        with (
            httpx.Client(base_url=url.copy_with(port=proxy.port), trust_env=False) as client,
            httpx.Client(base_url=url, trust_env=False, timeout=60) as provider,
        ):
            activities = declare_payment(SHORT_FORM, client)
            activities += declare_payment(CONTROL, client, max_provider_delay=timedelta(0))
            return await run_trial(build_cases(operations), activities, stack_environment)


def test_short_form_is_verified_or_alerts_of_an_unanswered_undo(runs: list[Run]) -> None:
    assert_none(
        run
        for run in select(runs, SHORT_FORM)
        if run.verdict != "right" and not run.has_reported_unanswered_undo
    )


def test_payment_commits_if_only_the_network_fails(runs: list[Run]) -> None:
    assert_none(run for run in runs if run.case.ending == "commit" and not run.has_committed)


def test_delay_of_zero_leaves_a_late_payment_behind(runs: list[Run]) -> None:
    """This control shows that the trial can fail."""
    control = [run for run in runs if run.case.operation.name == CONTROL]
    assert "20 s late" in {run.case.fault for run in control if run.verdict == "wrong"}


def test_every_fault_was_injected(runs: list[Run]) -> None:
    assert_faults_were_injected(runs)
