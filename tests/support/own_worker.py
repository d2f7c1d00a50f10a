"""Runs a copy of `worker.py` that imports a user's module, in a shell that has the user's own accounts."""

import os
import subprocess
import sys
from contextlib import AbstractContextManager
from pathlib import Path

from embedded import isolated
from tests.support.forked import ROOT, kill_on_exit, start

OWN_ACCOUNTS = {
    "AWS_ENDPOINT_URL": "http://127.0.0.1:9",
    "AWS_ACCESS_KEY_ID": "own",
    "RESCIND_SMTP": "127.0.0.1:9",
    "STRIPE_API_KEY": "own",
}


def start_own_worker(folder: Path, step: str, *command: str) -> AbstractContextManager[subprocess.Popen[str]]:
    """Run Python with these arguments in `folder`, whose `worker.py` imports the code `step` before our steps.

    The process is a new interpreter, because the fork server has imported the steps already.
    """
    source = (ROOT / "worker.py").read_text()
    (folder / "worker.py").write_text(source.replace("import typer\n", "import typer\nimport own_step\n"))
    (folder / "own_step.py").write_text(step)
    settings = {"PYTHONPATH": str(ROOT), "PYTHONUNBUFFERED": "1", "RESCIND_SWEEP_EVERY": "0"}
    shell = isolated(os.environ, folder) | OWN_ACCOUNTS | settings
    return kill_on_exit(start([sys.executable, *command], shell, cwd=folder, session=True))
