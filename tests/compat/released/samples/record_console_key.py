"""Record the key file that a console creates in an empty home, and the token of the links that it prints."""

import json
import os
import subprocess
import sys
import tempfile
from pathlib import Path


def load_token(home: Path) -> str:
    """Return the token of a console that has this home directory and no session key."""
    program = "from rescind.console._token import load_token; print(load_token())"
    environment = os.environ | {"HOME": str(home), "RESCIND_CONSOLE_SESSION_KEY": ""}
    return subprocess.check_output([sys.executable, "-c", program], env=environment, text=True).strip()


def record_console_key(folder: Path) -> None:
    with tempfile.TemporaryDirectory() as home:
        token = load_token(Path(home))
        (file,) = (path for path in Path(home).rglob("*") if path.is_file())
        sample = {"path": file.relative_to(home).as_posix(), "content": file.read_text(), "token": token}
    (folder / "console_key.json").write_text(json.dumps(sample, indent=1) + "\n")
