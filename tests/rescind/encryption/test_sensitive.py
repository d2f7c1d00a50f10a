"""Where `Sensitive` is recognized, and how its values are found in text."""

import json
from dataclasses import dataclass
from urllib.parse import urlencode

from pydantic import BaseModel, Field, RootModel
from typing_extensions import TypedDict

from rescind._core.contract._sensitive import MASK, Sensitive, find_secrets, find_sensitive_names, mask_text
from rescind._core.protocol._formatting import format_step_summary


@dataclass
class _Card:
    number: Sensitive[str]


class _Login(TypedDict):
    password: Sensitive[str]


class _Order(BaseModel):
    title: str
    pin: Sensitive[int] | None = None
    tax_id: Sensitive[str] = Field(alias="taxId")
    codes: RootModel[list[Sensitive[str]]] | None = None
    cards: dict[str, _Card] = {}
    login: _Login | None = None
    parts: list[_Order] = []


def test_nested_optional_aliased_and_recursive_fields() -> None:
    """All are found, and a summary masks them and their copies."""
    assert find_sensitive_names(_Order) == ("codes", "number", "password", "pin", "taxId", "tax_id")
    order = _Order(title="for DE123456", pin=7, taxId="DE123456")
    summary = format_step_summary("t", order.model_dump(mode="json"), find_sensitive_names(_Order))
    assert summary == f"t title=for {MASK} pin={MASK} tax_id={MASK}"


def test_mask_text_masks_escaped_forms_and_short_whole_words() -> None:
    """Escaped forms are masked, and a short value only as a whole word."""
    value = 'pä ss"w\\rd/'
    secrets = set(find_secrets({"a": value, "b": 123}, ["a", "b"]))
    text = f"{value!r} {json.dumps(value)} {urlencode({'a': value})} 123 41234"
    assert mask_text(text, secrets) == f"'{MASK}' \"{MASK}\" a={MASK} {MASK} 41234"
