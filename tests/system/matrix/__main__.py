"""Writes the workflow matrix: `python -m tests.system.matrix [WORD ...]`. RESCIND_SOAK=1 runs the full product."""

import os
import sys

from tests.system.matrix.cells import every, soak
from tests.system.matrix.judgement import write_report
from tests.system.matrix.run import run_matrix
from tests.system.matrix.table import page

if __name__ == "__main__":
    list_cells = soak if os.environ.get("RESCIND_SOAK") else every
    sys.exit(write_report("failure-matrix.md", list_cells, run_matrix, page))
