"""A policy or plan is read the same from any editor's file, and never in part."""

from io import BytesIO
from pathlib import Path

import pytest

from rescind._core.protocol._input_files import read_text_file


@pytest.mark.parametrize("encoding", ["utf-8", "utf-16-le", "utf-32-be", "utf-8-sig"])
def test_byte_order_marks_and_line_ends_are_normalized(encoding: str) -> None:
    assert read_text_file(BytesIO("\ufeffä\r\nb\rc\n".encode(encoding))) == "ä\nb\nc\n"


def test_file_beyond_4_mb_is_rejected_instead_of_cut() -> None:
    assert len(read_text_file(BytesIO(b"x" * 4_000_000))) == 4_000_000
    with pytest.raises(ValueError, match="4000000"):
        read_text_file(BytesIO(b"x" * 4_000_001))


def test_other_encoding_is_rejected_with_its_line() -> None:
    with pytest.raises(ValueError, match="line 3 is not valid UTF-8"):
        read_text_file(BytesIO("\nb\nä\nd\n".encode("latin-1")))


def test_missing_file_is_named(tmp_path: Path) -> None:
    with pytest.raises(ValueError, match="policy"):
        read_text_file(tmp_path / "policy")
