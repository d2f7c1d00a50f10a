"""The fake vendors' in-memory records, which are independent of sagas and contestants.

Each run has its own state and URL, so runs can be concurrent and the whole state can be compared.
"""

from __future__ import annotations

import threading
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any, TypeAlias

from benchmarks.undo.steps import Offer, Step, Values, beginning, in_words, offers

Place: TypeAlias = tuple[str, str]
"""A record and a field, such as `("shop/articles/chair", "stock")`. New records are named by their values."""


@dataclass(frozen=True)
class Snapshot:
    """The vendors' state by value, without generated IDs.

    Attributes:
        amounts: Counts of active records, and the values of counters.
        values: Other field values.
        residue: Cancelled records and account entries, which remain after an undo.
    """

    amounts: Counter[Place]
    values: dict[Place, int | str]
    traces: Counter[Place]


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
    made: Values | None = None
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


class No(Exception):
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

    def is_for(self, step: Step) -> bool:
        """Return True if this request applies the step."""
        return (self.verb, self.where, self.record, self.what) == (
            step.verb,
            step.where,
            step.record,
            step.what,
        )


class World:
    """The records of all vendors in one run."""

    def __init__(self) -> None:
        self.lock = threading.RLock()
        self.records = {collection: dict[str, Record]() for collection in offers()}
        for collection, initial in beginning().items():
            self.records[collection] = {
                record_id: Record(dict(values)) for record_id, values in initial.items()
            }
        self._responses = dict[str, dict[str, Any]]()
        self._last_id = 0

    def answer(self, request: Request) -> dict[str, Any]:
        """Handle a request. Raise `VendorError` if the vendor rejects it."""
        with self.lock:
            offer = offers().get(request.where)
            if offer is None:
                raise No(404, f"there is no {request.where}")
            cache_key = f"{request.where} {request.key}" if request.key and offer.keys else ""
            if cache_key in self._responses:
                return self._responses[cache_key]
            response = self._does(offer, request)(request)
            if cache_key:
                self._responses[cache_key] = response
            return response

    def do(self, step: Step, reference: str = "") -> dict[str, Any]:
        """Apply a step directly, bypassing the contestant."""
        method, action = {"make": ("POST", ""), "change": ("PATCH", ""), "add": ("POST", "entries")}[
            step.verb
        ]
        request = Request(method, step.where, step.record, action, reference, what=step.what)
        return self.answer(request)

    def snapshot(self) -> Snapshot:
        """Return a snapshot of all records."""
        with self.lock:
            snapshot = Snapshot(Counter(), {}, Counter())
            for collection, records in self.records.items():
                for record_id, record in records.items():
                    _write(snapshot, offers()[collection], collection, record_id, record)
            return snapshot

    def _does(self, offer: Offer, request: Request) -> Callable[[Request], dict[str, Any]]:
        calls = {
            ("GET", ""): (
                self._read if request.record else self._search,
                bool(request.record) or offer.search,
            ),
            ("GET", "entries"): (self._entries, offer.search),
            ("POST", ""): (self._make, offer.offers == "make" and not request.record),
            ("PATCH", ""): (self._change, offer.offers == "change"),
            ("POST", "entries"): (self._add, offer.offers == "add"),
            ("DELETE", ""): (self._delete, offer.back == "delete"),
            ("POST", "cancel"): (self._cancel, offer.back == "cancel"),
        }
        handler, is_offered = calls.get((request.method, request.action), (self._read, False))
        if not is_offered:
            raise No(405, f"{request.where} does not offer {request.method} {request.action}".rstrip())
        return handler

    def _found(self, request: Request) -> Record:
        record = self.records[request.where].get(request.record)
        if record is None:
            raise No(404, f"there is no {request.where}/{request.record}")
        if request.if_match and request.if_match != str(record.version):
            raise No(412, f"{request.where}/{request.record} has been changed")
        return record

    def _read(self, request: Request) -> dict[str, Any]:
        return self._found(request).as_json(request.record)

    def _search(self, request: Request) -> dict[str, Any]:
        records = self.records[request.where].items()
        return {
            "found": [record.as_json(n) for n, record in records if record.reference == request.reference]
        }

    def _entries(self, request: Request) -> dict[str, Any]:
        entries = self._found(request).entries
        return {"found": [amounts for reference, amounts in entries if reference == request.reference]}

    def _make(self, request: Request) -> dict[str, Any]:
        self._last_id += 1
        record = Record(dict(request.what), dict(request.what), request.reference)
        self.records[request.where][str(self._last_id)] = record
        return record.as_json(str(self._last_id))

    def _change(self, request: Request) -> dict[str, Any]:
        record = self._found(request)
        record.write(request.what)
        return record.as_json(request.record)

    def _add(self, request: Request) -> dict[str, Any]:
        record = self._found(request)
        record.write({name: int(record.values[name]) + int(amount) for name, amount in request.what.items()})
        record.entries.append((request.reference, request.what))
        return record.as_json(request.record)

    def _delete(self, request: Request) -> dict[str, Any]:
        self._found(request)
        del self.records[request.where][request.record]
        return {}

    def _cancel(self, request: Request) -> dict[str, Any]:
        record = self._found(request)
        record.is_cancelled = True
        record.version += 1
        return record.as_json(request.record)


def _write(snapshot: Snapshot, offer: Offer, collection: str, record_id: str, record: Record) -> None:
    label = f"{collection}/{record_id}" if record.made is None else f"{collection} {in_words(record.made)}"
    if offer.search and record.entries:
        snapshot.traces[label, "entries"] += len(record.entries)
    if record.is_cancelled:
        snapshot.traces[label, "kept as cancelled"] += 1
        return
    if record.made is not None:
        snapshot.amounts[label, "active"] += 1
    for name, value in record.values.items():
        if offer.offers == "add" and isinstance(value, int):
            snapshot.amounts[label, name] = value
        elif (record.made or {}).get(name) != value:
            snapshot.values[label, name] = value
