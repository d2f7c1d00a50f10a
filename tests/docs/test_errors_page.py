"""Checks each error that a classifier's docstring lists against one that the real client library raises."""

import re
from collections.abc import Callable, Mapping
from types import ModuleType
from typing import Any

import pytest

from rescind.evidence import Proves, aws, classify_error, docker, http, postgres, smtp, stripe
from rescind.tools import git
from tests.docs.errors.http_clients import BOTO3, DOCKER, HTTP, STRIPE
from tests.docs.errors.other_clients import GIT, POSTGRES, SMTP
from tests.rescind.tools.postgres_fixtures import server

__all__ = ["server"]

CLIENTS: Mapping[str, tuple[ModuleType, Mapping[str, Callable[..., BaseException]], Proves | None]] = {
    "http": (http, HTTP, http.proves),
    "stripe": (stripe, STRIPE, stripe.proves),
    "aws": (aws, BOTO3, aws.proves),
    "smtp": (smtp, SMTP, smtp.proves),
    "postgres": (postgres, POSTGRES, postgres.proves),
    "docker": (docker, DOCKER, docker.proves),
    "git": (git, GIT, None),
}
LIST_ITEM = re.compile(r"^- (No effect|Unknown), ([^:]+): (.+)\.$", re.MULTILINE)


def read_documented_errors() -> list[tuple[str, str, str, str]]:
    """Return the client, error, outcome and retry advice of each error. A list item may name several errors."""
    return [
        (client, error, outcome, retry)
        for client, (module, _, _) in CLIENTS.items()
        for outcome, retry, errors in LIST_ITEM.findall((module.__doc__ or "").replace("\n  ", " "))
        for error in errors.split("; ")
    ]


def test_docstrings_list_exactly_the_tested_errors() -> None:
    documented = [(client, error) for client, error, *_ in read_documented_errors()]
    assert sorted(documented) == sorted(
        (client, error) for client, (_, known, _) in CLIENTS.items() for error in known
    )


@pytest.mark.release
@pytest.mark.parametrize(("client", "error", "outcome", "retry"), read_documented_errors())
def test_client_error_is_classified_as_documented(
    client: str, error: str, outcome: str, retry: str, request: pytest.FixtureRequest
) -> None:
    """The errors with a Retry-After header ask for seven seconds."""
    _, producers, proves = CLIENTS[client]
    args: list[Any] = []
    if client == "postgres":
        args = [f"{request.getfixturevalue('server')}/postgres"]
    evidence = classify_error(producers[error](*args), proves)
    assert ("No effect" if evidence.nothing_happened else "Unknown") == outcome
    assert evidence.try_again == (retry != "not retried")
    assert (evidence.retry_after == 7) == retry.endswith("after the given delay")
