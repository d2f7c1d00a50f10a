"""The vendor client shared by all contestants.

It applies, looks up and conditionally undoes single steps, using every capability of the vendor. The contestant
decides when to call each function and what to report.
"""

from __future__ import annotations

from typing import Any

import httpx

from benchmarks.undo.steps import Step, Values

_CLIENT = httpx.Client(timeout=5.0, trust_env=False)


class Refused(Exception):
    """The vendor permanently rejected the call, which had no effect. Contestants match this class by name."""


class Changed(Exception):
    """Another writer has changed the step's data. Nothing was undone."""


class NoWayBack(Exception):
    """The vendor cannot undo this operation."""


class CannotTell(Exception):
    """The outcome of the call cannot be determined."""


def call(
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


def place(step: Step, record: str = "") -> str:
    """Return the URL of the step's record or collection."""
    return "/".join(filter(None, (step.world, step.where, record or step.record)))


def look(step: Step) -> Values:
    """Return the values that a `change` step will overwrite. Empty for other steps."""
    if step.verb != "change":
        return {}
    values: Values = call("GET", place(step))["values"]
    return {name: values[name] for name in step.what}


def do(step: Step, key: str) -> str:
    """Apply the step and return the record ID. `key` is both idempotency key and lookup reference."""
    method = "PATCH" if step.verb == "change" else "POST"
    address = f"{place(step)}/entries" if step.verb == "add" else place(step)
    record_id: str = call(method, address, step.what, reference=key, Idempotency_Key=key)["id"]
    return record_id


def find(step: Step, key: str, before: Values) -> str | None:
    """Return the record ID if the step is currently applied, otherwise None.

    Raises:
        OutcomeUnknownError: The vendor has no lookup, or another writer has changed the data.
    """
    if step.verb == "change":
        values = call("GET", place(step))["values"]
        current = {name: values[name] for name in step.what}
        if current not in (step.what, before):
            raise CannotTell(f"another writer has changed {place(step)}")
        return step.record if current == step.what else None
    if not step.offer.search:
        raise CannotTell(f"{step.where} can't be searched")
    if step.verb == "add":
        entries = call("GET", f"{place(step)}/entries", reference=key)["found"]
        return step.record if len(entries) % 2 else None  # an undo has the same reference
    existing = call("GET", place(step), reference=key)["found"]
    return next((record["id"] for record in existing if record["state"] == "active"), None)


def undo(step: Step, record_id: str, key: str, before: Values) -> str:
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
            raise NoWayBack(f"{step.where} does not support undo")
        case "add":
            if step.offer.keys or find(step, key, before):
                negated: Values = {name: -int(amount) for name, amount in step.what.items()}
                call("POST", f"{place(step)}/entries", negated, reference=key, Idempotency_Key=f"{key}-undo")
            return "two entries" if step.offer.search else ""
        case "change":
            _undo_change(step, before)
            return ""
        case back:
            return _take_away(step, record_id, back)


def do_once(step: Step, key: str, before: Values) -> str:
    """Apply the step, first looking for an earlier attempt if the vendor has no idempotency keys."""
    existing = find(step, key, before) if step.offer.can_be_found and not step.offer.keys else None
    return existing or do(step, key)


def undo_if_done(step: Step, key: str, before: Values, record_id: str = "") -> str:
    """Undo a step whose outcome may be unknown, and return a description of any residue.

    If the vendor has idempotency keys but no lookup, the call is repeated first so that it is certainly applied.
    """
    by_key = step.offer.keys and not step.offer.can_be_found
    existing = record_id or (do(step, key) if by_key else find(step, key, before))
    return undo(step, existing, key, before) if existing else ""


def can_repeat(step: Step) -> bool:
    """Return True if a retry cannot apply the step twice."""
    return step.offer.keys or step.offer.can_be_found


FINAL = (Refused, Changed, NoWayBack, CannotTell)


def _undo_change(step: Step, before: Values) -> None:
    while True:
        record = call("GET", place(step))
        current = {name: record["values"][name] for name in step.what}
        if current == before:
            return
        if current != step.what:
            raise Changed(f"{place(step)} has changed to {current}")
        try:
            call("PATCH", place(step), before, If_Match=str(record["version"]))
        except Refused:
            continue  # a concurrent write, possibly to another field: read again


def _take_away(step: Step, record_id: str, back: str) -> str:
    residue = "a cancelled record remains" if back == "cancel" else ""
    try:
        record = call("GET", place(step, record_id))
    except Refused:
        return ""  # already deleted
    if record["state"] == "cancelled":
        return residue
    if record["values"] != step.what:
        raise Changed(f"{place(step, record_id)} has changed to {record['values']}")
    method, address = ("DELETE", "") if back == "delete" else ("POST", "/cancel")
    call(method, f"{place(step, record_id)}{address}", If_Match=str(record["version"]))
    return residue
