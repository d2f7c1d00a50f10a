"""The files that the engine's comments name exist, and define what the comments look for in them."""

import re
from pathlib import Path

ROOT = Path(__file__).parents[2]

REFERENCE = re.compile(
    r"(?:`([\w.]+)` (?:in |of |\())?`?((?:\w+/)*\w+\.(?:py|sql)|tests/[\w/]+\.txt)\b(?!\()"
)
"""Matches a file, and a name before it as in "`store` in journal.sql" and "`store` (journal.sql)"."""


def test_comments_point_to_files_and_names_that_exist() -> None:
    files: dict[str, list[Path]] = {}
    for folder in ("docs", "rescind", "rescind_dev", "tests"):
        for path in (ROOT / folder).rglob("*.*"):
            files.setdefault(path.name, []).append(path)
    broken = []
    for path in (*ROOT.glob("rescind/_core/**/*.py"), *ROOT.glob("rescind/_core/**/*.sql")):
        text = " ".join(line.lstrip(" -#") for line in path.read_text().splitlines())
        for name, file in REFERENCE.findall(text):
            targets = [each for each in files.get(Path(file).name, ()) if each.match(file)]
            word = name.rpartition(".")[2]
            definition = rf"(function|def|class|exists|type) {word}\b|\b{word}(:| =)" if name else ""
            if not any(re.search(definition, target.read_text()) for target in targets):
                broken.append((path.name, name, file))
    assert broken == []
