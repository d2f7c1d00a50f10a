"""What the Dockerfile promises, read from the file, since its base image can't be pulled everywhere."""

import re
from pathlib import Path

ROOT = Path(__file__).parents[2]
LINES = (ROOT / "Dockerfile").read_text().splitlines()


def test_all_stages_use_same_pinned_base_image() -> None:
    """Both stages begin with the same version of Python."""
    bases = {line.split()[1] for line in LINES if line.startswith("FROM ")}
    assert len(bases) == 1
    assert re.match(r"^python:\d+\.\d+\.\d+-slim-[a-z]+$", bases.pop())


def test_copied_files_exist_and_match_dockerignore_allowlist() -> None:
    """Each file that the Dockerfile copies is in the repository and is let through by .dockerignore."""
    copies = [line.split()[1:-1] for line in LINES if line.startswith("COPY ") and "--from" not in line]
    copied = {source for sources in copies for source in sources}
    ignore = (ROOT / ".dockerignore").read_text().splitlines()
    assert copied == {line[1:] for line in ignore if line.startswith("!")}
    assert [source for source in sorted(copied) if not (ROOT / source).exists()] == []


def test_image_has_non_root_user_exec_command_and_health_check() -> None:
    """The image's user is not root, its command is in the exec form, and it has a health check."""
    assert any(re.match(r"^USER [1-9]\d*:[1-9]\d*$", line) for line in LINES)
    assert 'CMD ["python", "worker.py"]' in LINES
    assert any(line.startswith("HEALTHCHECK ") and 'CMD ["python"' in line for line in LINES)
