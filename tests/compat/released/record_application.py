"""Record the example application of a release: `python -m tests.compat.released.record_application VERSION COMMIT`."""

import io
import json
import os
import subprocess
import sys
import tempfile
import zipfile
from pathlib import Path

from tests.compat.discovery import ROOT
from tests.compat.released.compare import FOLDER, format_json

_PRINT_SNAPSHOT = """
import json
from tests.compat.discovery import PROGRAMS
from tests.compat.released.inventory import snapshot_api
print(json.dumps(snapshot_api(PROGRAMS)))
"""


def record_application(folder: Path, commit: str) -> None:
    """Describe the names in the commit's programs, and archive its workflows and activities."""
    files = subprocess.check_output(["git", "archive", "--format=zip", commit, ".", ":!tests"], cwd=ROOT)
    with tempfile.TemporaryDirectory() as checkout, zipfile.ZipFile(io.BytesIO(files)) as archive:
        archive.extractall(checkout)
        # The commit's packages come first on the path, and `tests` is today's.
        environment = os.environ | {"PYTHONPATH": f"{checkout}{os.pathsep}{ROOT}"}
        snapshot = subprocess.check_output(
            [sys.executable, "-c", _PRINT_SNAPSHOT], cwd=checkout, env=environment
        )
    (folder / "programs.json").write_text(format_json(json.loads(snapshot)) + "\n")
    target = folder / "application.zip"
    subprocess.run(["git", "archive", "-o", target, commit, "activities", "workflows"], cwd=ROOT, check=True)


if __name__ == "__main__":
    record_application(FOLDER / sys.argv[1], sys.argv[2])
