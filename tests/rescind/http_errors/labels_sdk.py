"""A small SDK that raises one class for every status, as those of GitHub, Google and Twilio do."""

import os

import requests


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
