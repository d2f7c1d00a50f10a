"""The planted faults stay current, and the fast tier finds them."""

import subprocess
import sys

import pytest

from tests.mutants import ROOT, load_mutants


@pytest.mark.ci  # In the fast tier, this test would find every fault by its text.
@pytest.mark.parametrize("mutant", load_mutants(), ids=lambda mutant: mutant.name)
def test_fault_changes_one_line_and_names_an_existing_test(mutant):
    lines = zip((ROOT / mutant.path).read_text().splitlines(), mutant.mutate().splitlines(), strict=True)
    assert sum(before != after for before, after in lines) == 1
    file, _, test = mutant.found_by.partition("::")
    assert f"def {test.partition('[')[0]}" in (ROOT / file).read_text()


@pytest.mark.soak
@pytest.mark.timeout(3600)
def test_fast_tier_finds_every_fault():
    assert subprocess.run([sys.executable, "-m", "tests.mutants"], cwd=ROOT, check=False).returncode == 0
