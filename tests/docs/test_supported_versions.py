"""The supported versions in the manual match the package metadata and the code."""

import re
import tomllib
from pathlib import Path

import pytest

from rescind._temporal_compat import TESTED_VERSIONS
from rescind.testing import own_database
from tests.docs.pages import run_pytest, text, write_files

DEBIAN = Path("/usr/lib/postgresql")
PROJECT = tomllib.loads(text("pyproject.toml"))["project"]


def read_supported(component: str) -> str:
    """Return a component's entry in the table of supported versions."""
    (versions,) = re.findall(rf"^\| {component} \| (.+?) \|", text("docs/guarantees.md"), re.MULTILINE)
    return versions


def read_sdk_range() -> tuple[str, str]:
    """Return the oldest and the newest supported temporalio, which may be the same."""
    ends = read_supported("`temporalio`").split(" to ")
    return ends[0], ends[-1]


def test_package_requirements_match_supported_versions() -> None:
    """The package accepts the supported versions, and the tests pin the newest temporalio."""
    pythons = [name.rpartition(" ")[2] for name in PROJECT["classifiers"] if "Python :: 3." in name]
    assert read_supported("Python") == ", ".join(pythons)
    assert PROJECT["requires-python"] == f">={pythons[0]}"
    oldest, newest = read_sdk_range()
    assert f"temporalio>={oldest},<2" in PROJECT["dependencies"]
    assert f"\ntemporalio=={newest}." in text("constraints.txt")
    assert (
        f"pydantic>={read_supported('`pydantic`').removesuffix(' or later 2.x')},<3"
        in PROJECT["dependencies"]
    )


def test_tested_sdk_versions() -> None:
    """A worker warns of exactly the versions outside the supported range."""
    oldest, newest = (int(end.removeprefix("1.")) for end in read_sdk_range())
    assert list(TESTED_VERSIONS) == [f"1.{minor}" for minor in range(oldest, newest + 1)]


def test_docs_and_changelog_name_current_version() -> None:
    """The README, the installation page and the newest changelog entry name the package's version."""
    version = PROJECT["version"]
    assert f"Version {version.rpartition('.')[0]} gets fixes" in text("README.md")
    assert f"rescind-{version}-py3-none-any.whl" in text("docs/installation.md")
    assert re.findall(r"^## \[(.+)\]", text("CHANGELOG.md"), re.MULTILINE)[0] == version


def find_debian_servers() -> list[Path]:
    """Return the program directories of Debian's supported PostgreSQL versions, oldest first."""
    oldest, newest = map(int, read_supported("PostgreSQL").split(" to "))
    return [path for version in range(oldest, newest + 1) if (path := DEBIAN / str(version) / "bin").exists()]


@pytest.mark.release
@pytest.mark.skipif(not find_debian_servers(), reason="Debian's PostgreSQL is not installed")
def test_conformance_checks_pass_on_oldest_installed_postgresql(tmp_path: Path) -> None:
    """A tool passes the conformance checks on the oldest supported version that is installed."""
    for page in ("docs/tools.md", "docs/testing.md"):
        write_files(page, tmp_path)
    with own_database(find_debian_servers()[0]) as dsn:
        process = run_pytest(tmp_path, "test_prices.py", RESCIND_TEST_LEDGER_DSN=dsn)
    assert process.returncode == 0, process.stdout + process.stderr
