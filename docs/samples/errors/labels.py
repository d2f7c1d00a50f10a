"""A step that buys a shipping label through an SDK that raises one class for every status.

The first half of this file stands in for that SDK. With the classifier, a 403 fails the step as a decline, and a 429 is
retried. After a 5xx response or a timeout, the lookup finds out what happened. If your lookup fetches a single record,
and the SDK raises a 404 for a missing one, catch that error as `void_label` does, and return None.
"""

import os

import requests
from temporalio import activity

from rescind import Create, idempotency_key, undoable
from rescind.evidence import Evidence, http


class ApiError(Exception):
    """Any response with an error status."""

    def __init__(self, status: int, headers: dict[str, str]) -> None:
        super().__init__(f"the API answered {status}")
        self.status = status
        self.headers = headers


def _send(method, path, **options):
    response = requests.request(method, os.environ["PROVIDER_URL"] + path, timeout=30, **options)
    if not response.ok:
        raise ApiError(response.status_code, dict(response.headers))
    return response.json()


def create_label(order: str, *, reference: str) -> str:
    return _send("POST", "/labels", json={"order": order, "reference": reference})["id"]


def search_labels(*, reference: str) -> list[str]:
    return [label["id"] for label in _send("GET", "/labels", params={"reference": reference})]


def delete_label(label: str) -> None:
    _send("DELETE", f"/labels/{label}")


def classify_sdk_error(error: BaseException) -> Evidence | None:
    if not isinstance(error, ApiError):
        return None  # the outcome is unknown, as after a timeout
    headers = {name.lower(): value for name, value in error.headers.items()}
    return http.proves_status(error.status, headers)


@activity.defn
def buy_label(order: str) -> str:
    return create_label(order, reference=idempotency_key())


def find_label() -> str | None:
    return next(iter(search_labels(reference=idempotency_key())), None)


@activity.defn
def void_label(label: str) -> None:
    try:
        delete_label(label)
    except ApiError as error:
        if error.status != 404:  # only a 404 means that nothing is left to undo
            raise


undoable(
    buy_label,
    undo=void_label,
    writes=Create(lookup=find_label),
    idempotent=False,
    undoes_remainder=True,
    classify_error=classify_sdk_error,
)
