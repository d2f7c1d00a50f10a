"""The vendor client shared by all contestants.

It applies, looks up and conditionally undoes single steps, using every capability of the vendor. The contestant
decides when to call each function and what to report.
"""

from typing import Any

import httpx

from benchmarks.undo.contestant import CALL_TIMEOUT_SECONDS
from benchmarks.undo.steps import Step, Values

_CLIENT = httpx.Client(timeout=CALL_TIMEOUT_SECONDS, trust_env=False)


class Refused(Exception):
    """The vendor permanently rejected the call, which had no effect. Contestants match this class by name."""


class ConflictError(Exception):
    """Another writer has changed the step's data. Nothing was undone."""


class IrreversibleError(Exception):
    """The vendor cannot undo this operation."""


class OutcomeUnknownError(Exception):
    """The outcome of the call cannot be determined."""


def send_request(
    method: str, address: str, values: Values | None = None, *, reference: str = "", **headers: str
) -> Any:
    """Call a vendor. After any error other than `Refused`, the outcome is unknown."""
    response = _CLIENT.request(
        method,
        address,
        json=None if values is None else {"what": values, "reference": reference},
        params={"reference": reference} if reference and method == "GET" else None,
        headers={name.replace("_", "-"): value for name, value in headers.items() if value},
    )
    if 400 <= response.status_code < 500:
        raise Refused(f"{response.status_code}: {response.json()['error']}")
    return response.raise_for_status().json()


def build_url(step: Step, record: str = "") -> str:
    """Return the URL of the step's record or collection."""
    return "/".join(filter(None, (step.world, step.where, record or step.record)))


def read_before_image(step: Step) -> Values:
    """Return the values that a `change` step will overwrite. Empty for other steps."""
    if step.verb != "change":
        return {}
    values: Values = send_request("GET", build_url(step))["values"]
    return {name: values[name] for name in step.what}


def apply_step(step: Step, key: str) -> str:
    """Apply the step and return the record ID. `key` is both idempotency key and lookup reference."""
    method = "PATCH" if step.verb == "change" else "POST"
    address = f"{build_url(step)}/entries" if step.verb == "add" else build_url(step)
    record_id: str = send_request(method, address, step.what, reference=key, Idempotency_Key=key)["id"]
    return record_id


def look_up_step(step: Step, key: str, before: Values) -> str | None:
    """Return the record ID if the step is currently applied, otherwise None.

    Raises:
        OutcomeUnknownError: The vendor has no lookup, or another writer has changed the data.
    """
    if step.verb == "change":
        values = send_request("GET", build_url(step))["values"]
        current = {name: values[name] for name in step.what}
        if current not in (step.what, before):
            raise OutcomeUnknownError(f"another writer has changed {build_url(step)}")
        return step.record if current == step.what else None
    if not step.offer.search:
        raise OutcomeUnknownError(f"{step.where} can't be searched")
    if step.verb == "add":
        entries = send_request("GET", f"{build_url(step)}/entries", reference=key)["found"]
        return step.record if len(entries) % 2 else None  # an undo has the same reference
    existing = send_request("GET", build_url(step), reference=key)["found"]
    return next((record["id"] for record in existing if record["state"] == "active"), None)


def undo_step(step: Step, record_id: str, key: str, before: Values) -> str:
    """Undo an applied step and return a description of any residue. Idempotent.

    Args:
        step: The step.
        record_id: The result of `apply_step` or `look_up_step`.
        key: The step's idempotency key.
        before: The result of `read_before_image`.

    Raises:
        ConflictError: Another writer has changed the data.
        IrreversibleError: The vendor cannot undo the step.
    """
    match step.offer.back:
        case "never":
            raise IrreversibleError(f"{step.where} does not support undo")
        case "add":
            if step.offer.keys or look_up_step(step, key, before):
                negated: Values = {name: -int(amount) for name, amount in step.what.items()}
                send_request(
                    "POST",
                    f"{build_url(step)}/entries",
                    negated,
                    reference=key,
                    Idempotency_Key=f"{key}-undo",
                )
            return "two entries" if step.offer.search else ""
        case "change":
            _undo_change(step, before)
            return ""
        case back:
            return _delete_or_cancel(step, record_id, back)


def _undo_change(step: Step, before: Values) -> None:
    while True:
        record = send_request("GET", build_url(step))
        current = {name: record["values"][name] for name in step.what}
        if current == before:
            return
        if current != step.what:
            raise ConflictError(f"{build_url(step)} has changed to {current}")
        try:
            send_request("PATCH", build_url(step), before, If_Match=str(record["version"]))
        except Refused:
            continue  # a concurrent write, possibly to another field: read again


def _delete_or_cancel(step: Step, record_id: str, back: str) -> str:
    residue = "a cancelled record remains" if back == "cancel" else ""
    try:
        record = send_request("GET", build_url(step, record_id))
    except Refused:
        return ""  # already deleted
    if record["state"] == "cancelled":
        return residue
    if record["values"] != step.what:
        raise ConflictError(f"{build_url(step, record_id)} has changed to {record['values']}")
    method, address = ("DELETE", "") if back == "delete" else ("POST", "/cancel")
    send_request(method, f"{build_url(step, record_id)}{address}", If_Match=str(record["version"]))
    return residue
