"""Writes the tool matrix: `python -m tests.system.matrix.tools [WORD ...]`. RESCIND_SOAK=1 runs the full product."""

import os
import sys

from tests.system.matrix.judgement import write_report
from tests.system.matrix.tools.cells import documented, soak
from tests.system.matrix.tools.table import page
from tests.system.matrix.tools.verdict import run_matrix

if __name__ == "__main__":
    list_cells = soak if os.environ.get("RESCIND_SOAK") else documented
    sys.exit(write_report("failure-matrix-tools.md", list_cells, run_matrix, page))
