"""The wheel works without extras, and each extra works without the others."""

import tomllib
from pathlib import Path

import pytest

from tests.install.environments import ROOT, VirtualEnv

pytestmark = pytest.mark.slow

PROJECT = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
MODULES_BY_EXTRA = {
    "aws": ["rescind.evidence.aws", "boto3"],
    "dev": ["rescind_dev.stack", "rescind_dev.keep", "rattler"],
    "docker": ["rescind.evidence.docker"],
    "http": ["rescind.evidence.http"],
    "langgraph": ["rescind.agents.langgraph"],
    "openai-agents": ["rescind.agents.openai_agents"],
    "planner": ["rescind.planner", "pydantic_ai.models.openai"],
    "pydantic-ai": ["rescind.agents.pydantic_ai"],
    "smtp": ["rescind.evidence.smtp"],
    "stripe": ["rescind.evidence.stripe"],
    "testing": ["rescind.testing.plugin", "rescind_dev.stack", "pytest_asyncio", "rattler"],
    "yaml": ["rescind.parsing._yaml"],
}


@pytest.fixture
def plain_install(wheel: Path, tmp_path: Path) -> VirtualEnv:
    environment = VirtualEnv(tmp_path)
    environment.install(wheel)
    return environment


def test_unrelated_pytest_run_passes_without_extras(plain_install: VirtualEnv, tmp_path: Path) -> None:
    """Pytest loads Rescind's plugin automatically, so the plugin must not need an optional package."""
    plain_install.install("pytest")
    (tmp_path / "test_own.py").write_text(
        "def test_own(pytestconfig):\n    assert pytestconfig.pluginmanager.has_plugin('rescind')\n"
    )
    plain_install.run("pytest", "-W", "error", "test_own.py")


def test_core_works_without_extras(plain_install: VirtualEnv) -> None:
    """Every public module that belongs to no extra imports, and the commands start."""
    modules = {
        ".".join(path.relative_to(ROOT).with_suffix("").parts).removesuffix(".__init__")
        for path in (ROOT / "rescind").rglob("*.py")
    }
    core = {module for module in modules if "._" not in module}.difference(*MODULES_BY_EXTRA.values())
    plain_install.run("python", "-c", f"import {', '.join(sorted(core))}")
    plain_install.run("rescind", "--help")
    plain_install.run("python", "-m", "rescind.ledger", "--help")


@pytest.mark.parametrize("extra", PROJECT["optional-dependencies"])
def test_extra_provides_its_imports(extra: str, wheel: Path, tmp_path: Path) -> None:
    """An extra's modules import when it is the only extra installed."""
    environment = VirtualEnv(tmp_path)
    environment.install(f"rescind[{extra}] @ {wheel.as_uri()}")
    environment.run("python", "-c", f"import {', '.join(MODULES_BY_EXTRA[extra])}")
