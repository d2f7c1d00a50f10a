"""Which errors of real clients are catch-alls, and what Rescind advises in their place."""

import urllib.error
import urllib.request
from typing import Any

import aiohttp
import botocore.exceptions
import botocore.session
import docker.errors
import httpx
import psycopg
import pytest
import requests
import stripe
from temporalio import activity
from temporalio.exceptions import ApplicationError

from rescind import ToolRefused, idempotency_key, undoable
from rescind._core.adapters._catch_alls import find_catch_alls
from rescind._core.adapters._decline_advice import format_stall_advice
from rescind._core.adapters._declines import classify_call_error
from rescind._core.worker.coordination._isolation import format_conflict
from rescind.evidence import REFUSED
from rescind.tools.git import CREATE_BRANCH


class HTTPError(Exception):
    """An application's own class, which has the name of a catch-all."""


def declare(**options: Any) -> Any:
    @activity.defn
    async def charge() -> str:
        return "paid"

    return undoable(charge, undo=lambda: None, idempotent=True, undo_idempotent=True, creates=True, **options)


def test_own_class_is_believed_whatever_its_name() -> None:
    error = HTTPError()
    error.__cause__ = TimeoutError()
    tool = declare(lookup=idempotency_key, lookup_by_key=True, rejected=[HTTPError])
    assert classify_call_error(tool, error) == REFUSED


@pytest.mark.parametrize(
    ("listed", "classifier"),
    [
        (Exception, "http"),
        ("ModelRetry", "http"),
        (httpx.HTTPStatusError, "http"),
        (botocore.exceptions.ClientError, "aws"),
        (stripe.StripeError, "stripe"),
        (docker.errors.APIError, "docker"),
        (psycopg.Error, "postgres"),
        (requests.HTTPError, None),
        (aiohttp.ClientError, None),
        (urllib.error.URLError, None),
        (ApplicationError, None),
    ],
)
def test_refusal_names_the_clients_classifier(listed: Any, classifier: str | None) -> None:
    with pytest.raises(ToolRefused) as refused:
        declare(refused=[listed])
    [problem] = refused.value.problems
    assert f"classify_error={classifier}.proves" in problem if classifier else "classify_error" not in problem


def test_specific_error_is_no_catch_all() -> None:
    specific = (
        HTTPError,
        httpx.ConnectError,
        stripe.CardError,
        psycopg.errors.CheckViolation,
        "ConnectionError",
    )
    assert not find_catch_alls(*specific)


@pytest.mark.parametrize(
    "error",
    [
        "HTTPStatusError: Server error '500 Internal Server Error' for url",
        "HTTPStatusError: Client error '409 Conflict' for url",
        "ReadTimeout",
        "InternalServerError: Error code: 500",
        "TypeError: 'NoneType' object is not subscriptable",
        "KeyError: 'id'",
        "NotFoundError: the activity is not registered",
        "the attempt exceeded its Start-To-Close timeout",
    ],
)
def test_stall_alert_does_not_suggest_listing_an_error_that_proves_nothing(error: str) -> None:
    assert "rejected=[" not in format_stall_advice(error)


@pytest.mark.parametrize(
    "options", [{"effect_id": lambda _args, _result: 1}, {"state": lambda: 1, "acts_on": ("accounts",)}, None]
)
def test_conflict_does_not_suggest_an_option_that_the_tool_excludes(options: Any) -> None:
    assert "detect_conflicts" not in format_conflict(
        "n/a/1", declare(**options) if options else CREATE_BRANCH
    )
