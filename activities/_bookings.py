"""Client shared by the flight and hotel steps, which books, looks up and cancels."""

from datetime import date
from typing import Annotated, Literal, TypeAlias
from urllib.parse import quote

import httpx
from pydantic import BaseModel, ConfigDict, Field, JsonValue, ValidationError

from activities._http import Unreadable, get_uncached, send_request
from activities.settings import settings
from rescind import Request, Restoration, Result, WhenNew
from rescind.evidence import REFUSED, Conflict, Evidence
from rescind.evidence.http import proves
from rescind.tools.money import format_amount

_HTTP_CONFLICT, _HTTP_GONE = 409, 410


def _validate_date(day: str) -> None:
    try:
        date.fromisoformat(day)
    except ValueError:
        raise ValueError(f"{day} is not a valid date. Use YYYY-MM-DD, such as 2099-01-10") from None


IsoDate: TypeAlias = Annotated[
    str, Field(pattern=r"^\d{4}-\d{2}-\d{2}$", examples=["2099-01-10"]), WhenNew(_validate_date)
]
"""A date in YYYY-MM-DD format."""


class BookingResponse(BaseModel):
    """A booking as returned by the provider. The price is in the currency's smallest unit."""

    model_config = ConfigDict(extra="allow")

    reference: str
    status: str
    price: int
    currency: str

    def to_result[ResultT: Result](self, model: type[ResultT], **requested: str) -> ResultT:
        """Return a step's result, with this booking's reference and price and the given fields."""
        booked = {"booking": self.reference, "price": self.price, "currency": self.currency}
        return model.model_validate(booked | requested)


class _CancellationResponse(BaseModel):
    """A cancellation result. Status `never` means that the key made no booking and can no longer make one."""

    model_config = ConfigDict(extra="ignore")

    status: str
    fee: int = 0
    currency: str = ""


class _ErrorResponse(BaseModel):
    """An error response body."""

    class Detail(BaseModel):
        """The code that distinguishes errors with the same HTTP status."""

        code: str

    detail: Detail


def classify_booking_error(error: BaseException) -> Evidence | None:
    """Classify a provider error. `sold_out` is a rejection; any other 409 leaves the outcome unknown.

    The fake providers return `sold_out` only if nothing was booked, and never for a key that has a booking.
    """
    if isinstance(error, httpx.HTTPStatusError) and _is_sold_out(error.response):
        return REFUSED
    return proves(error)


def _is_sold_out(response: httpx.Response) -> bool:
    if response.status_code != _HTTP_CONFLICT:
        return False
    try:
        return _ErrorResponse.model_validate_json(response.content).detail.code == "sold_out"
    except ValidationError:
        return False


class BookingClient:
    """HTTP client for one booking provider.

    Args:
        name: The provider's name in error messages.
        setting: The setting that holds the base URL.
        path: Path of the bookings resource, relative to the base URL.
    """

    def __init__(
        self, name: str, setting: Literal["flights_url", "hotels_url"], path: str = "bookings"
    ) -> None:
        self._name, self._setting, self._path = name, setting, path

    async def book(self, request: Request, key: str | None) -> BookingResponse:
        """Create a booking, or return the existing one if the key was used before."""
        headers = {} if key is None else {"Idempotency-Key": key}
        response = await send_request(
            self._name, "POST", self._build_url(), json=_dump_request(request), headers=headers
        )
        return response.parse_as(BookingResponse)

    async def find_by_key(self, key: str) -> BookingResponse | None:
        """Return the booking made with this key, or None if it is missing or cancelled."""
        return await self._find(self._build_url("by-key", key))

    async def cancel_if_unchanged(self, reference: str, request: Request, key: str) -> Restoration:
        """Cancel a booking that still matches the request that made it.

        Raises:
            Conflict: The booking was modified, or the provider has no record of it. Nothing was cancelled.
        """
        return await self._cancel_if_unchanged(self._build_url(reference), request, key)

    async def cancel_by_key(self, request: Request, key: str, undo_key: str) -> Restoration:
        """Like `cancel_if_unchanged`, for the booking made with `key`. The key cannot make a booking afterwards."""
        return await self._cancel_if_unchanged(self._build_url("by-key", key), request, undo_key)

    async def cancel_by_reference(self, reference: str) -> Restoration:
        """Cancel a booking without checking for changes, for providers that have no lookup."""
        return await self._cancel(self._build_url(reference), {})

    async def _find(self, url: str) -> BookingResponse | None:
        response = await get_uncached(self._name, url, expected=(200, 404, _HTTP_GONE))
        return response.parse_as(BookingResponse) if response.status == 200 else None

    async def _cancel_if_unchanged(self, url: str, request: Request, key: str) -> Restoration:
        """Send the cancellation even if no booking is found, because the read may be stale."""
        if booking := await self._find(url):
            self._require_unchanged(booking, request)
        return await self._cancel(url, {"Idempotency-Key": key})

    async def _cancel(self, url: str, headers: dict[str, str]) -> Restoration:
        response = await send_request(
            self._name, "DELETE", url, expected=(200, 404, _HTTP_GONE), headers=headers
        )
        cancelled = None if response.status == 404 else response.parse_as(_CancellationResponse)
        if cancelled is None or cancelled.status == "never":
            raise Conflict(
                f"{self._name} has no record of the booking, although it keeps even cancelled ones. Nothing was "
                "cancelled. If the booking's reference came from `confirm`, run `confirm` again with the right one. "
                f"Otherwise check RESCIND_{self._setting.upper()} and retry"
            )
        if cancelled.status != "cancelled":
            raise Unreadable(
                f"{self._name} accepted the cancellation, but the booking is {cancelled.status!r}"
            )
        if cancelled.fee:
            cost = format_amount(cancelled.fee, cancelled.currency)
            return Restoration.residue(f"{self._name} charged a cancellation fee of {cost}")
        return Restoration.equivalent(
            f"{self._name} cancelled the booking free of charge and keeps a record of it"
        )

    def _require_unchanged(self, booking: BookingResponse, request: Request) -> None:
        actual = booking.model_dump(mode="json")
        differences = [
            f"{name} is {actual.get(name)!r} instead of {value!r}"
            for name, value in _dump_request(request).items()
            if actual.get(name) != value
        ]
        if differences:
            raise Conflict(
                f"the booking {booking.reference} at {self._name} was modified after this step: "
                f"{'; '.join(differences)}. Nothing was cancelled. Keep it or cancel it manually"
            )

    def _build_url(self, *parts: str) -> str:
        base = settings().required(self._setting).rstrip("/")
        return "/".join((base, self._path, *(quote(part, safe="") for part in parts)))


def _dump_request(request: Request) -> dict[str, JsonValue]:
    fields: dict[str, JsonValue] = request.model_dump(mode="json")
    return fields
