"""Which failed attempts log where their error was raised."""

import logging

import httpx
import pytest
from temporalio import activity
from temporalio.exceptions import ApplicationError

from rescind import undoable
from rescind.cli._run_worker import _CompactLogFormatter
from tests.rescind.adapters.steps.app import call, in_saga

API_KEY = "key-of-the-shop"


def parse_amount():
    try:
        raise OSError(API_KEY)
    except OSError:
        return int("12.50")


def refuse_connection():
    raise ConnectionRefusedError


def decline():
    raise PermissionError


def fail_on_purpose():
    raise ApplicationError("busy") from ValueError()


def time_out():
    raise httpx.ReadTimeout("")


async def log_failures(app, caplog, call_faults, undo_faults=()):
    """Roll back a step whose attempts first run these functions. Return each failure as both formatters write it."""
    call_faults, undo_faults = [*call_faults], [*undo_faults]

    @activity.defn
    async def charge() -> None:
        if call_faults:
            call_faults.pop(0)()

    @activity.defn
    async def refund() -> None:
        if undo_faults:
            undo_faults.pop(0)()

    undoable(
        charge, undo=refund, idempotent=True, rejected=[PermissionError], undo_idempotent=True, creates=True
    )
    with caplog.at_level(logging.WARNING, "temporalio.activity"):
        async with app.serve(charge, refund):
            await app.run(in_saga(lambda: call(charge), fail=True))
    failures = [each for each in caplog.records if each.name == "temporalio.activity"]
    return [
        [form.format(each) for each in failures] for form in (logging.Formatter(), _CompactLogFormatter())
    ]


async def test_only_the_first_attempt_of_a_call_or_an_undo_logs_a_bug_with_frames(app, caplog):
    for entries in await log_failures(app, caplog, [parse_amount] * 2, [parse_amount] * 2):
        assert ["in parse_amount" in entry for entry in entries] == [True, False, True, False]
        assert API_KEY not in "".join(entries)


@pytest.mark.parametrize("fault", [refuse_connection, time_out, decline, fail_on_purpose])
async def test_expected_error_is_one_line(app, caplog, fault):
    for [entry] in await log_failures(app, caplog, [fault]):
        assert "\n" not in entry
