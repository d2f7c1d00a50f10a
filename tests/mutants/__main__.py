"""Plants each fault in a temporary copy of the project, and runs the fast tier there until a test fails.

The exit code is 0 if every fault was found, 1 if one survived, and 2 if there is no verdict.
"""

import argparse
import os
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Sequence
from pathlib import Path
from xml.etree import ElementTree

import pytest

from tests.mutants import ROOT, Mutant, load_mutants

NOT_COPIED = shutil.ignore_patterns(".git", ".venv", ".rescind", ".*_cache", ".hypothesis", "build", "dist")
WHOLE_TIER = ("--numprocesses", "4", "--dist", "loadfile")


class NoVerdict(Exception):
    """The tests did not run, or they fail without a fault."""


def find_failing_test(mutant: Mutant | None, arguments: Sequence[str]) -> str | None:
    """Return the first test that fails, or None if all pass. An error in a fixture does not count as a finding."""
    with tempfile.TemporaryDirectory(prefix="mutant-") as directory:
        copy = shutil.copytree(ROOT, Path(directory, "project"), ignore=NOT_COPIED, symlinks=True)
        (copy / ".venv").symlink_to(sys.prefix)
        if mutant:
            (copy / mutant.path).write_text(mutant.mutate())
        report = Path(directory, "report.xml")
        result = subprocess.run(
            [sys.executable, "-m", "pytest", "--tier=fast", "-xq", f"--junitxml={report}", *arguments],
            cwd=copy,
            env=os.environ | {"PYTHONPATH": str(copy)},
            capture_output=True,
            text=True,
            check=False,
        )
        if result.returncode == pytest.ExitCode.OK:
            return None
        if report.exists() and (case := ElementTree.parse(report).find(".//testcase[failure]")) is not None:
            return f"{case.get('classname')}::{case.get('name')}"
        raise NoVerdict(f"pytest {' '.join(arguments)} gave no verdict:\n{result.stdout}{result.stderr}")


def check_mutants(mutants: Sequence[Mutant]) -> bool:
    """Print a verdict for each fault, and return whether all were found."""
    hints = sorted({mutant.found_by for mutant in mutants})
    if test := find_failing_test(None, [*WHOLE_TIER, *(hints if all(hints) else ())]):
        raise NoVerdict(f"{test} fails without a fault. Fix it first.")
    survivors = 0
    for mutant in mutants:
        test = mutant.found_by and find_failing_test(mutant, [mutant.found_by])
        test = test or find_failing_test(mutant, WHOLE_TIER)
        survivors += not test
        verdict = f"found by {test}" if test else f"SURVIVED. {mutant.consequence}"
        print(f"{mutant.name}: {verdict}", flush=True)  # noqa: T201  (the command's output)
    print(f"The fast tier found {len(mutants) - survivors} of {len(mutants)} faults.")  # noqa: T201  (likewise)
    return not survivors


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.mutants", description=__doc__)
    parser.add_argument("names", nargs="*", help="the faults to plant; by default all")
    parser.add_argument(
        "--file", type=Path, action="append", default=[], help="read the faults from this file"
    )
    options = parser.parse_args()
    mutants = {mutant.name: mutant for mutant in load_mutants(*options.file)}
    if unknown := set(options.names) - mutants.keys():
        parser.error(f"unknown faults: {', '.join(sorted(unknown))}. Choose from: {', '.join(mutants)}")
    chosen = [mutants[name] for name in options.names or mutants]
    try:
        for mutant in chosen:
            mutant.mutate()
        return 0 if check_mutants(chosen) else 1
    except (NoVerdict, ValueError) as error:
        parser.exit(2, f"{error}\n")


if __name__ == "__main__":
    sys.exit(main())
