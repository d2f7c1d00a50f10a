"""The source distribution builds the same package as the checkout, and leaves out earlier releases."""

import sys
import tarfile
import zipfile
from pathlib import Path

from tests.install.environments import ROOT, run_command


def test_source_distribution_omits_snapshots_and_builds_the_same_wheel(wheel: Path, tmp_path: Path) -> None:
    # Without --sdist or --wheel, the wheel is built from the unpacked source distribution.
    run_command(sys.executable, "-m", "build", "--no-isolation", "--outdir", tmp_path, cwd=ROOT)
    (source,) = tmp_path.glob("*.tar.gz")
    with tarfile.open(source) as archive:
        names = {name.partition("/")[2] for name in archive.getnames()}
    assert {"worker.py", "tests/conftest.py"} <= names
    assert not [name for name in names if name.startswith("tests/compat/")]
    with zipfile.ZipFile(tmp_path / wheel.name) as rebuilt, zipfile.ZipFile(wheel) as original:
        assert sorted(rebuilt.namelist()) == sorted(original.namelist())
