"""The steps that the preview of a bulk action has listed. Its form submits them, so the action reaches no others."""

import base64
import zlib
from collections.abc import Sequence
from typing import NamedTuple

from pydantic import TypeAdapter
from starlette.exceptions import HTTPException

MAX_PREVIEWED_STEPS = 5_000
MAX_BULK_FORM_BYTES = 1024 * 1024
"""The default limit of nginx. With UUIDs for both its workflow and its run, a step takes about 80 bytes."""

_MAX_UNPACKED_BYTES = 32 * MAX_BULK_FORM_BYTES


class PreviewedStep(NamedTuple):
    """A step with the ledger ID of its saga. It is sent only if its `condition` is still the one that was shown."""

    saga: str
    step: str
    condition: str


_STEPS = TypeAdapter(list[PreviewedStep])


def pack_steps(steps: Sequence[PreviewedStep]) -> str:
    """Return the value of the form's field."""
    return base64.urlsafe_b64encode(zlib.compress(_STEPS.dump_json(list(steps)))).decode()


def unpack_steps(packed: str) -> list[PreviewedStep]:
    """Return each step of the form's field once, or raise `HTTPException`."""
    try:
        text = zlib.decompressobj().decompress(base64.urlsafe_b64decode(packed), _MAX_UNPACKED_BYTES)
        return list(dict.fromkeys(_STEPS.validate_json(text)))
    except ValueError, zlib.error:
        raise HTTPException(400, "The form is damaged. Nothing was sent. Open the preview again.") from None
