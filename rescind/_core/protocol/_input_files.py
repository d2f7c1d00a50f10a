"""Reads the text files that people write, such as policies, plans and declarations."""

import json
from contextlib import nullcontext
from pathlib import Path
from typing import IO

_MAX_FILE_BYTES = 4_000_000
"""More than enough for any input: Temporal payloads are limited to about 2 MB."""


def read_text_file(source: Path | IO[bytes]) -> str:
    """Read UTF-8, or the UTF-16 and UTF-32 that Windows tools write, without a byte order mark and with LF line ends.

    Raises:
        ValueError: The file cannot be read, is too large or has another encoding. The message gives the cause.
    """
    try:
        with source.open("rb") if isinstance(source, Path) else nullcontext(source) as file:
            data = file.read(_MAX_FILE_BYTES + 1)
    except (OSError, ValueError) as error:  # a path containing NUL raises ValueError
        raise ValueError(f"cannot read the input: {error}") from None
    if len(data) > _MAX_FILE_BYTES:
        raise ValueError(f"the input exceeds the limit of {_MAX_FILE_BYTES} bytes")
    encoding = json.detect_encoding(data)
    try:
        text = data.decode(encoding)
    except UnicodeDecodeError as error:
        line = error.object.count(b"\n", 0, error.start) + 1
        name = "-".join(encoding.upper().split("-")[:2])
        raise ValueError(f"line {line} is not valid {name}. Save the file as UTF-8") from None
    return text.removeprefix("\ufeff").replace("\r\n", "\n").replace("\r", "\n")
