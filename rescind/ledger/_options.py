"""Encodes the trailing `options` parameter of the ledger's SQL functions."""

import json
import re

_ESCAPE = re.compile(r"\\(?:u0000|.)")


def encode_options(**options: object) -> str:
    """Encode the options that are not None as a jsonb object. SQL reads them, so they are never encrypted."""
    text = json.dumps(
        {name: value for name, value in options.items() if value is not None}, ensure_ascii=False
    )
    # jsonb rejects NUL and lone surrogates.
    text = _ESCAPE.sub(lambda escape: escape[0].replace("u0000", "u2400"), text)
    return text.encode(errors="replace").decode()
