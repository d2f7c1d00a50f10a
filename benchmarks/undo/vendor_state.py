"""The fake vendors' in-memory records, which are independent of sagas and contestants.

Each run has its own state and URL, so runs can be concurrent and the whole state can be compared.
"""

import threading
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any, TypeAlias

from benchmarks.undo.steps import (
    Step,
    Values,
    VendorCapabilities,
    format_values,
    load_capabilities,
    load_initial_state,
)

FieldKey: TypeAlias = tuple[str, str]
"""A record and a field, such as `("shop/articles/chair", "stock")`. New records are named by their values."""


@dataclass(frozen=True)
class Snapshot:
    """The vendors' state by value, without generated IDs.

    Attributes:
        amounts: Counts of active records, and the values of counters.
        values: Other field values.
        residue: Cancelled records and account entries, which remain after an undo.
    """

    amounts: Counter[FieldKey]
    values: dict[FieldKey, int | str]
    residue: Counter[FieldKey]


@dataclass
class Record:
    """A vendor's record.

    Attributes:
        values: The current fields.
        created_with: The fields at creation, or None for a record of the initial state.
        reference: The lookup reference supplied by the creator.
        version: Incremented on each change.
        entries: The reference and amounts of each `add` call.
    """

    values: Values
    created_with: Values | None = None
    reference: str = ""
    version: int = 1
    is_cancelled: bool = False
    entries: list[tuple[str, Values]] = field(default_factory=list[tuple[str, Values]])

    def write(self, values: Values) -> None:
        """Update fields and increment the version."""
        self.values.update(values)
        self.version += 1

    def as_json(self, record_id: str) -> dict[str, Any]:
        """Return the record's API representation."""
        state = "cancelled" if self.is_cancelled else "active"
        return {"id": record_id, "version": self.version, "state": state, "values": dict(self.values)}


class VendorError(Exception):
    """The vendor rejected a call, which had no effect."""

    def __init__(self, status: int, message: str) -> None:
        super().__init__(message)
        self.status = status


@dataclass(frozen=True)
class Request:
    """A parsed request, such as `POST hotels/bookings/7/cancel`."""

    method: str
    where: str
    record: str = ""
    action: str = ""
    reference: str = ""
    key: str = ""
    if_match: str = ""
    what: Values = field(default_factory=dict[str, int | str])

    @property
    def verb(self) -> str:
        """The step verb that corresponds to this request, or an empty string."""
        verbs = {("POST", ""): "make", ("PATCH", ""): "change", ("POST", "entries"): "add"}
        return verbs.get((self.method, self.action), "")

    def matches_step(self, step: Step) -> bool:
        """Return True if this request applies the step."""
        return (self.verb, self.where, self.record, self.what) == (
            step.verb,
            step.where,
            step.record,
            step.what,
        )


class VendorState:
    """The records of all vendors in one run."""

    def __init__(self) -> None:
        self.lock = threading.RLock()
        self.records = {collection: dict[str, Record]() for collection in load_capabilities()}
        for collection, initial in load_initial_state().items():
            self.records[collection] = {
                record_id: Record(dict(values)) for record_id, values in initial.items()
            }
        self._responses = dict[str, dict[str, Any]]()
        self._last_id = 0

    def handle_request(self, request: Request) -> dict[str, Any]:
        """Handle a request. Raise `VendorError` if the vendor rejects it."""
        with self.lock:
            offer = load_capabilities().get(request.where)
            if offer is None:
                raise VendorError(404, f"there is no {request.where}")
            cache_key = f"{request.where} {request.key}" if request.key and offer.keys else ""
            if cache_key in self._responses:
                return self._responses[cache_key]
            response = self._select_handler(offer, request)(request)
            if cache_key:
                self._responses[cache_key] = response
            return response

    def apply_step(self, step: Step, reference: str = "") -> dict[str, Any]:
        """Apply a step directly, bypassing the contestant."""
        method, action = {"make": ("POST", ""), "change": ("PATCH", ""), "add": ("POST", "entries")}[
            step.verb
        ]
        request = Request(method, step.where, step.record, action, reference, what=step.what)
        return self.handle_request(request)

    def snapshot(self) -> Snapshot:
        """Return a snapshot of all records."""
        with self.lock:
            snapshot = Snapshot(Counter(), {}, Counter())
            for collection, records in self.records.items():
                for record_id, record in records.items():
                    _add_to_snapshot(snapshot, load_capabilities()[collection], collection, record_id, record)
            return snapshot

    def _select_handler(
        self, offer: VendorCapabilities, request: Request
    ) -> Callable[[Request], dict[str, Any]]:
        calls = {
            ("GET", ""): (
                self._read if request.record else self._search,
                bool(request.record) or offer.search,
            ),
            ("GET", "entries"): (self._list_entries, offer.search),
            ("POST", ""): (self._create_record, offer.offers == "make" and not request.record),
            ("PATCH", ""): (self._update_record, offer.offers == "change"),
            ("POST", "entries"): (self._add_entry, offer.offers == "add"),
            ("DELETE", ""): (self._delete, offer.back == "delete"),
            ("POST", "cancel"): (self._cancel, offer.back == "cancel"),
        }
        handler, is_offered = calls.get((request.method, request.action), (self._read, False))
        if not is_offered:
            raise VendorError(
                405, f"{request.where} does not offer {request.method} {request.action}".rstrip()
            )
        return handler

    def _require_record(self, request: Request) -> Record:
        record = self.records[request.where].get(request.record)
        if record is None:
            raise VendorError(404, f"there is no {request.where}/{request.record}")
        if request.if_match and request.if_match != str(record.version):
            raise VendorError(412, f"{request.where}/{request.record} has been changed")
        return record

    def _read(self, request: Request) -> dict[str, Any]:
        return self._require_record(request).as_json(request.record)

    def _search(self, request: Request) -> dict[str, Any]:
        records = self.records[request.where].items()
        return {
            "found": [record.as_json(n) for n, record in records if record.reference == request.reference]
        }

    def _list_entries(self, request: Request) -> dict[str, Any]:
        entries = self._require_record(request).entries
        return {"found": [amounts for reference, amounts in entries if reference == request.reference]}

    def _create_record(self, request: Request) -> dict[str, Any]:
        self._last_id += 1
        record = Record(dict(request.what), dict(request.what), request.reference)
        self.records[request.where][str(self._last_id)] = record
        return record.as_json(str(self._last_id))

    def _update_record(self, request: Request) -> dict[str, Any]:
        record = self._require_record(request)
        record.write(request.what)
        return record.as_json(request.record)

    def _add_entry(self, request: Request) -> dict[str, Any]:
        record = self._require_record(request)
        record.write({name: int(record.values[name]) + int(amount) for name, amount in request.what.items()})
        record.entries.append((request.reference, request.what))
        return record.as_json(request.record)

    def _delete(self, request: Request) -> dict[str, Any]:
        self._require_record(request)
        del self.records[request.where][request.record]
        return {}

    def _cancel(self, request: Request) -> dict[str, Any]:
        record = self._require_record(request)
        record.is_cancelled = True
        record.version += 1
        return record.as_json(request.record)


def _add_to_snapshot(
    snapshot: Snapshot, offer: VendorCapabilities, collection: str, record_id: str, record: Record
) -> None:
    label = (
        f"{collection}/{record_id}"
        if record.created_with is None
        else f"{collection} {format_values(record.created_with)}"
    )
    if offer.search and record.entries:
        snapshot.residue[label, "entries"] += len(record.entries)
    if record.is_cancelled:
        snapshot.residue[label, "kept as cancelled"] += 1
        return
    if record.created_with is not None:
        snapshot.amounts[label, "active"] += 1
    for name, value in record.values.items():
        if offer.offers == "add" and isinstance(value, int):
            snapshot.amounts[label, name] = value
        elif (record.created_with or {}).get(name) != value:
            snapshot.values[label, name] = value
