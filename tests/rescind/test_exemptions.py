"""Each exemption of a judge is documented, used and counted."""

import ast
import re
from collections import Counter
from types import SimpleNamespace
from unittest.mock import Mock

import execnet
import pytest

from tests.docs.pages import ROOT
from tests.docs.test_links import anchors
from tests.support import exemptions
from tests.support.exemptions import Exemption, count_exemptions


def test_each_exemption_links_to_its_limit_and_is_used_by_a_judge() -> None:
    folders = ("system", "rescind/ledger/orders", "rescind/worker/search")
    files = [file for folder in folders for file in (ROOT / "tests" / folder).rglob("*.py")]
    source = "".join(file.read_text("utf-8") for file in files if not file.name.startswith("test_"))
    assert set(re.findall(r"\bExemption\.([A-Z_]+)", source)) == set(Exemption.__members__)
    for exemption in Exemption:
        location = exemption.link if exemption.link.endswith(".py") else f"docs/{exemption.link}"
        path, _, anchor = location.partition("#")
        if path.endswith(".py"):  # a summary line alone explains no limit
            docstring = ast.get_docstring(ast.parse((ROOT / path).read_text("utf-8"))) or ""
            assert "\n\n" in docstring, exemption
        else:
            assert anchor in anchors(ROOT / path), exemption


def test_summary_counts_each_case_of_each_worker_once(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(exemptions, "_totals", Counter())
    Exemption.LATE_COPY.excuse("outside a block")
    for unit in ("runs", None):
        with count_exemptions(unit):
            assert all(map(Exemption.LATE_COPY.excuse, "aab"))
    worker, terminal = SimpleNamespace(workeroutput={}), Mock()
    exemptions.pytest_sessionfinish(Mock(config=worker))

    exemptions._totals.clear()
    sent = execnet.dumps(worker.workeroutput)
    first, second = (SimpleNamespace(workeroutput=execnet.loads(sent)) for _ in range(2))
    for node in (first, second, second, SimpleNamespace()):
        exemptions.pytest_testnodedown(node)
    exemptions.pytest_terminal_summary(terminal)
    assert [call.args[0].split()[:3] for call in terminal.line.mock_calls] == [["4", "runs", "LATE_COPY:"]]
