"""Records what a release's guides show: `python -m tests.compat.documented.record`, on the release's commit.

A member or parameter counts as shown if its owner is, and its own name is in the guides' code. So the record also has
some entries whose names are merely common words.
"""

import re
from collections.abc import Iterator
from pathlib import Path

from tests.compat.documented.guides import list_bare_paths, list_code_words, list_shown_paths, read_pages
from tests.compat.documented.interfaces import list_commands, list_other_names
from tests.compat.documented.python_api import list_entries, load_api

RECORD = Path(__file__).with_name("last_release.txt")


def list_existing_entries() -> set[str]:
    """Return every entry that the guides could show."""
    python = [entry for path in load_api() for entry in list_entries(path)]
    others = [f"{kind} {name}" for kind, names in list_other_names().items() for name in names]
    return {*python, *list_commands(), *others}


def _list_shown_python_entries() -> Iterator[str]:
    for path in (list_shown_paths() | list_bare_paths()) & load_api().keys():
        for entry in list_entries(path):
            if set(re.findall(r"\w+", entry.partition(path)[2])) <= list_code_words():
                yield entry


def _list_shown_commands() -> Iterator[str]:
    shown = list_code_words() | set(re.findall(r"(?<![\w-])--?[a-z][\w-]*", read_pages()))
    return (entry for entry in list_commands() if set(entry.split()[2:]) <= shown)


def _is_shown(kind: str, name: str) -> bool:
    if kind in ("route", "sql", "extra"):  # These are not single words.
        return bool(re.search(rf"(?:`|\.com|\s|\[|,){re.escape(name)}(?![\w/.-])", read_pages()))
    return name in list_code_words()


def list_shown_entries() -> set[str]:
    """Return the entries that the guides of this checkout show."""
    names = list_other_names()
    others = [f"{kind} {name}" for kind in names for name in names[kind] if _is_shown(kind, name)]
    return {*_list_shown_python_entries(), *_list_shown_commands(), *others}


if __name__ == "__main__":
    RECORD.write_text("\n".join(sorted(list_shown_entries())) + "\n", encoding="utf-8")
