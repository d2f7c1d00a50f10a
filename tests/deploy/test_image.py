"""What the Dockerfile promises, read from the file, since its base image can't be pulled everywhere."""

import re
import tomllib
from collections.abc import Iterable
from importlib.metadata import requires
from pathlib import Path

import pytest
from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

ROOT = Path(__file__).parents[2]
LINES = (ROOT / "Dockerfile").read_text().splitlines()
PYPROJECT = tomllib.loads((ROOT / "pyproject.toml").read_text())
EXTRAS = PYPROJECT["project"]["optional-dependencies"]
# No setting of a service needs these: they start servers of their own, or serve code that the image does not run.
EXTRAS_FOR_THE_HOST = {"dev", "testing", "mcp", "langgraph", "openai-agents", "sqlalchemy"}


def list_image_requirements() -> list[str]:
    (arguments,) = re.findall(r"pip --python \S+ install (.*)", "\n".join(LINES))
    groups = re.findall(r"--group (\S+)", arguments)
    named = re.sub(r'--group \S+|"| \.$', "", arguments).split()
    grouped = [requirement for group in groups for requirement in PYPROJECT["dependency-groups"][group]]
    return [*PYPROJECT["project"]["dependencies"], *grouped, *named]


def resolve_packages(requirements: Iterable[str]) -> set[str]:
    """Return the names of the packages that pip would install on Linux, going by those in this environment."""
    pending = [(requirement, "") for requirement in requirements]
    visited: set[tuple[str, str]] = set()
    while pending:
        text, parent_extra = pending.pop()
        requirement = Requirement(text)
        marker = requirement.marker
        if marker and not marker.evaluate({"extra": parent_extra, "sys_platform": "linux"}):
            continue
        name = canonicalize_name(requirement.name)
        for extra in ("", *requirement.extras):
            if (name, extra) not in visited:
                visited.add((name, extra))
                pending += [(dependency, extra) for dependency in requires(name) or []]
    return {name for name, _ in visited}


@pytest.fixture(scope="module")
def image_packages() -> set[str]:
    return resolve_packages(list_image_requirements())


@pytest.mark.parametrize("extra", sorted(EXTRAS.keys() - EXTRAS_FOR_THE_HOST))
def test_image_has_each_extra_that_a_setting_can_need(extra: str, image_packages: set[str]) -> None:
    """The image is read-only and has no pip. Without Apprise, for example, a worker with a pager's URL exits."""
    assert resolve_packages(EXTRAS[extra]) - image_packages == set()


def test_image_has_the_client_of_the_model_that_the_manual_shows(image_packages: set[str]) -> None:
    (provider,) = re.findall(r"RESCIND_MODEL=(\w+)", (ROOT / "docs/deployment.md").read_text())
    assert resolve_packages([f"pydantic-ai-slim[{provider}]"]) - image_packages == set()


def test_all_stages_use_same_pinned_base_image() -> None:
    """Both stages begin with the same version of Python."""
    bases = {line.split()[1] for line in LINES if line.startswith("FROM ")}
    assert len(bases) == 1
    assert re.match(r"^python:\d+\.\d+\.\d+-slim-[a-z]+$", bases.pop())


def test_copied_files_exist_and_match_dockerignore_allowlist() -> None:
    """Each file that the Dockerfile copies is in the repository and is let through by .dockerignore."""
    copies = [line.split()[1:-1] for line in LINES if line.startswith("COPY ") and "--from" not in line]
    copied = {source for sources in copies for source in sources}
    ignore = (ROOT / ".dockerignore").read_text().splitlines()
    assert copied == {line[1:] for line in ignore if line.startswith("!")}
    assert [source for source in sorted(copied) if not (ROOT / source).exists()] == []


def test_image_has_non_root_user_exec_command_and_health_check() -> None:
    """The image's user is not root, its command is in the exec form, and it has a health check."""
    assert any(re.match(r"^USER [1-9]\d*:[1-9]\d*$", line) for line in LINES)
    assert 'CMD ["python", "worker.py"]' in LINES
    assert any(line.startswith("HEALTHCHECK ") and 'CMD ["python"' in line for line in LINES)
