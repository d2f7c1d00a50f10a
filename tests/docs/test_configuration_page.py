"""Checks the settings tables in docs/configuration.md against the source."""

import inspect
import re

from activities.settings import Settings
from rescind import RescindPlugin
from rescind.reconciliation import Pace
from rescind.recovery import Sweeping
from tests.docs.pages import ROOT

PACKAGES = ("rescind", "rescind_dev", "activities", "workflows", "command_line", "embedded", "demo", "deploy")


def read_documented_settings() -> set[str]:
    """Return the names in the first column of the tables."""
    page = (ROOT / "docs/configuration.md").read_text(encoding="utf-8")
    cells = re.findall(r"^\| ([^|]+) \|", page, re.MULTILINE)
    return set(re.findall(r"`([\w.]+)`", " ".join(cells)))


def find_variables_in_source() -> set[str]:
    paths = [*ROOT.glob("*.py"), *(path for package in PACKAGES for path in (ROOT / package).rglob("*.py"))]
    source = "\n".join(path.read_text(encoding="utf-8") for path in paths)
    variables = set(re.findall(r"\bRESCIND_[A-Z0-9_]+", source))
    return variables | {f"RESCIND_{field.upper()}" for field in Settings.model_fields}


def test_documented_rescind_variables_match_source() -> None:
    documented = {name for name in read_documented_settings() if name.startswith("RESCIND_")}
    assert documented == find_variables_in_source()


def test_documented_plugin_options_match_source() -> None:
    options = set(inspect.signature(RescindPlugin).parameters)
    options |= {f"sweeping.{field}" for field in Sweeping.model_fields}
    options |= {f"pace.{field}" for field in Pace.model_fields}
    assert {name for name in read_documented_settings() if name.islower()} == options
