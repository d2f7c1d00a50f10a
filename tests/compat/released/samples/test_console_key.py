"""A console keeps its token across an upgrade, so that an operator's browser can still follow the links in alerts."""

from pathlib import Path

import pytest

from tests.compat.released.compare import list_releases, load_snapshot
from tests.compat.released.samples.record_console_key import load_token

pytestmark = pytest.mark.ci


@pytest.mark.parametrize("release", list_releases("console_key.json"))
def test_key_file_stays_unchanged_and_gives_the_same_token(release: str, tmp_path: Path) -> None:
    sample = load_snapshot(f"{release}/console_key.json")
    file = tmp_path / sample["path"]
    file.parent.mkdir(parents=True)
    file.write_text(sample["content"])
    file.chmod(0o600)
    assert (load_token(tmp_path), file.read_text()) == (sample["token"], sample["content"])
