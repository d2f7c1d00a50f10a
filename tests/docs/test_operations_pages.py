"""The samples in the pages on monitoring and security work as documented."""

import os
from pathlib import Path

import pytest

from rescind.identity import OperatorPolicy, ProofRejected
from rescind_dev.ports import LOOPBACK, any_free
from tests.docs.pages import find_blocks, run_python, write_files, write_project

SCRAPE_OWN_METRIC = """
import sys
import httpx
Runtime.default().metric_meter.create_counter("sample").add(1)
print(httpx.get(f"http://{sys.argv[1]}/metrics", trust_env=False, timeout=60).text)
"""

PRINT_TOOL_NAMES = """
from activities import ACTIVITIES
from rescind._core.adapters._undoable import build_undoable_tools
print(*(tool.name for tool in build_undoable_tools(ACTIVITIES)))
"""


def test_metrics_sample_serves_default_runtimes_metrics(tmp_path: Path) -> None:
    [(_, code)] = find_blocks("docs/monitoring.md", "file")
    address = f"{LOOPBACK}:{any_free()}"
    program = code.replace("127.0.0.1:9464", address) + SCRAPE_OWN_METRIC
    assert "# TYPE sample counter" in run_python(tmp_path, dict(os.environ), "-c", program, address)


@pytest.mark.release
def test_policy_sample_gives_finance_only_the_generated_projects_charge(tmp_path: Path) -> None:
    write_project(tmp_path)
    write_files("docs/security.md", tmp_path)
    reserve, charge, ship = run_python(tmp_path, dict(os.environ), "-c", PRINT_TOOL_NAMES).split()
    policy = OperatorPolicy.load(tmp_path / "operators.toml")
    assert policy
    anna, ben = (policy.find_operator(f"{name}@example.com") for name in ("anna", "ben"))
    policy.require_permission(anna, [reserve, charge, ship])
    policy.require_permission(ben, [charge])
    with pytest.raises(ProofRejected, match="oncall"):
        policy.require_permission(ben, [ship])
