"""Compose mounts and copies files from the user's checkout, and `sh` cannot run a script with CRLF line ends."""

import shutil
from pathlib import Path

from tests.install.environments import ROOT, run_command


def test_checkout_with_the_defaults_of_git_for_windows_keeps_unix_line_ends(tmp_path: Path) -> None:
    source = tmp_path / "source"
    for folder in ("deploy", ".ci"):
        shutil.copytree(ROOT / folder, source / folder, ignore=shutil.ignore_patterns("__pycache__"))
    for name in (".gitattributes", "Dockerfile", "docker-compose.yml"):
        shutil.copy(ROOT / name, source)
    for arguments in (["init"], ["add", "."], ["checkout-index", "--all", "--prefix=../checkout/"]):
        run_command("git", "-c", "core.autocrlf=true", *arguments, cwd=source)

    files = [path for path in (tmp_path / "checkout").rglob("*") if path.is_file()]
    assert ".sh" in {path.suffix for path in files}
    assert [path.name for path in files if b"\r" in path.read_bytes()] == []
