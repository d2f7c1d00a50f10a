"""A project from `rescind init` installs Rescind from the source that the command itself was installed from."""

import json
import os
import tomllib
from itertools import product
from pathlib import Path
from urllib.parse import quote, unquote, urlsplit

import pytest

from tests.install.environments import UV, VirtualEnv, create_source_repository, run_command

pytestmark = pytest.mark.release

SOURCE_KINDS = ("git", "directory", "editable", "wheel")
CASES = (
    list(product(SOURCE_KINDS, ("pip", "uv")))
    if os.environ.get("RESCIND_SOAK")
    else list(product(SOURCE_KINDS, ["uv"]))  # pip takes several times as long
)


@pytest.mark.parametrize(("kind", "installer"), CASES)
def test_project_installs_from_the_same_source(
    kind: str, installer: str, wheel: Path, tmp_path: Path
) -> None:
    """The requirement keeps the commit, the subdirectory and spaces in the path, and the installer accepts it."""
    repository = tmp_path / "my clone"
    commit = create_source_repository(repository, "sdk")
    git_url, package = f"git+file://localhost{quote(str(repository))}", repository / "sdk"
    arguments, source, expected_url = {
        "git": (
            [f"rescind @ {git_url}#subdirectory=sdk"],
            repository,
            f"{git_url}@{commit}#subdirectory=sdk",
        ),
        "directory": ([package], package, package.as_uri()),
        "editable": (["--editable", package], package, package.as_uri()),
        "wheel": ([wheel], wheel, wheel.as_uri()),
    }[kind]
    original = VirtualEnv(tmp_path)
    original.install(*arguments, installer=installer)
    original.run("rescind", "init", "orders")
    project = tmp_path / "orders"
    metadata = tomllib.loads((project / "pyproject.toml").read_text())["project"]
    assert metadata["dependencies"] == [f"rescind[dev,testing,web] @ {expected_url}"]

    environment = VirtualEnv(project)
    if installer == "uv":
        run_command(UV, "sync", "--python", environment.bin / "python", cwd=project)
    else:
        environment.install(".", installer="pip")
    (record,) = project.glob(".venv/lib/*/site-packages/rescind-*.dist-info/direct_url.json")
    assert Path(unquote(urlsplit(json.loads(record.read_text())["url"]).path)) == source
    environment.run("python", "-c", "import starter, test_saga, worker")
