"""Verifies an export file, one line at a time."""

import hashlib
import json
from collections.abc import Iterable, Iterator
from functools import partial

from rescind._core.ledger._connection import object_decoder
from rescind._core.ledger._retention import ExportWriter
from rescind._core.ledger._verify import Difference, StoredSagaRows, Verified

_MAX_LINE_BYTES = 2**28
"""No release can write a longer line: each is a string in a jsonb value, which PostgreSQL limits to this size."""

_RESTORE_HINT = "Use the original, or copy it in binary mode"


def verify_export(file: Iterable[bytes]) -> Verified:
    """Check that an export is complete and that each saga matches its journal. Needs no database and no keys.

    `file` is opened in binary mode and read one line at a time. Damage to it is reported as a difference.

    Each line of an export is a JSON object with one of these values of `type`:

    - `rescind-export`: The first line, with `format` (1), the start time and the selection.
    - `saga`: The `id`, the `saga` row, its `effects` and its journal (`lines`). An entry's `body` is the JSON text that
      was hashed, and `at` is Unix time in microseconds. Rows and entries are as stored, so a step's `origin` may be
      in the shortened form that `rescind/_core/ledger/_origins.py` defines.
    - `purged`: A tombstone, whose `head` equals the saga's `head` in an earlier export. An export that selects sagas by
      age has none.
    - `end`: The last line, with the number of sagas and the SHA-256 of all earlier lines.
    """
    verified = Verified()
    readline = getattr(file, "readline", None)
    lines = iter(partial(readline, _MAX_LINE_BYTES + 1), b"") if readline else iter(file)
    if problem := _verify_lines(lines, verified):
        verified.differences.append(Difference("the export", problem))
    return verified


def _verify_lines(lines: Iterator[bytes], verified: Verified) -> str | None:
    """Add each saga to `verified`, and return the first problem with the file itself."""
    digest = hashlib.sha256()
    for number, line in enumerate(lines, 1):
        if problem := _check_bytes(line, number):
            return problem
        try:
            record = json.loads(line)
            if number == 1 and not ExportWriter.HEADER.items() <= record.items():
                return "the first line is not the header of an export that this release can read"
            if record["type"] == "saga":
                verified.add(object_decoder(StoredSagaRows)(line))
        except ValueError, LookupError, TypeError, AttributeError, RecursionError:
            return f"line {number} is truncated, malformed or nested too deeply (the limit is 200 levels)"
        if record["type"] == "end":
            return _check_trailer(line, ExportWriter.format_trailer(number - 2, digest.hexdigest()), lines)
        digest.update(line)
    return "the trailer is missing, so the file is truncated"


def _check_bytes(line: bytes, number: int) -> str | None:
    """Name what an editor, a shell's redirection or a checkout did to the file. Its hash covers every byte."""
    if number == 1 and (encoding := json.detect_encoding(line)) != "utf-8":
        change = (
            "has a byte order mark" if encoding == "utf-8-sig" else f"was converted to {encoding.upper()}"
        )
        return f"the file {change}. {_RESTORE_HINT}"
    if b"\r" in line:
        return f"the line ends were converted to CRLF or CR, as in line {number}. {_RESTORE_HINT}"
    if len(line) > _MAX_LINE_BYTES:
        return f"line {number} exceeds the limit of {_MAX_LINE_BYTES} bytes, so Rescind did not write it"
    return None


def _check_trailer(line: bytes, expected: str, rest: Iterator[bytes]) -> str | None:
    if line == expected.encode():
        return f"the last line end is missing. {_RESTORE_HINT}"
    if line != f"{expected}\n".encode():
        return "the trailer does not match: lines were changed, added, removed or reordered"
    return "data follows the trailer" if any(rest) else None
