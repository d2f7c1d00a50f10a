"""The format of an export: JSON Lines with a header, one line per saga, and a trailer that hashes all other lines."""

import hashlib
import json
from collections.abc import Iterable
from dataclasses import dataclass
from typing import IO

from rescind.ledger._decoders import ResultDecoder, object_decoder
from rescind.ledger._verify import Difference, StoredSagaRows, Verified

_HEADER = {"type": "rescind-export", "format": 1}

_DECODE_SAGA: ResultDecoder[StoredSagaRows] = object_decoder(StoredSagaRows)


@dataclass(frozen=True, slots=True)
class ExportResult:
    """The number of exported sagas, including tombstones, and the SHA-256 of the whole file."""

    sagas: int
    sha256: str


class ExportWriter:
    """Writes an export. The file is incomplete until `finish` is called."""

    def __init__(self, file: IO[bytes], **header: str | None) -> None:
        self._file, self._hash = file, hashlib.sha256()
        self.sagas = 0
        self._write_line(json.dumps({**_HEADER, **header}))

    def write_sagas(self, lines: Iterable[str]) -> None:
        """Append one line of JSON per saga."""
        for line in lines:
            self._write_line(line)
            self.sagas += 1

    def finish(self) -> ExportResult:
        """Write the trailer."""
        self._write_line(_format_trailer(self.sagas, self._hash.hexdigest()))
        self._file.flush()
        return ExportResult(self.sagas, self._hash.hexdigest())

    def _write_line(self, text: str) -> None:
        line = f"{text}\n".encode()
        self._file.write(line)
        self._hash.update(line)


def _format_trailer(sagas: int, sha256: str) -> str:
    return json.dumps({"type": "end", "sagas": sagas, "sha256": sha256})


def verify_export(file: Iterable[bytes]) -> Verified:
    """Check that an export is complete and that each saga matches its journal. Needs no database and no keys.

    `file` is opened in binary mode and read one line at a time. Damage to it is reported as a difference.
    """
    verified = Verified()
    if problem := _verify_lines(file, verified):
        verified.differences.append(Difference("the export", problem))
    return verified


def _verify_lines(file: Iterable[bytes], verified: Verified) -> str | None:
    """Add each saga to `verified`, and return the first problem with the file itself."""
    lines, digest = iter(file), hashlib.sha256()
    for number, line in enumerate(lines, 1):
        try:
            record = json.loads(line)
            if number == 1 and not _HEADER.items() <= record.items():
                return "the first line is not the header of an export that this release can read"
            if record["type"] == "saga":
                verified.add(_DECODE_SAGA(line))
        except (ValueError, LookupError, TypeError, AttributeError, RecursionError):
            return f"line {number} is truncated or malformed"
        if record["type"] == "end":
            if line != f"{_format_trailer(number - 2, digest.hexdigest())}\n".encode():
                return "the trailer does not match: lines were changed, added, removed or reordered"
            return "data follows the trailer" if any(lines) else None
        digest.update(line)
    return "the trailer is missing, so the file is truncated"
