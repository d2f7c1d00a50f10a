"""Checks links and anchors as a git host resolves them, including in the files that `make docs` does not build."""

import re
from pathlib import Path

import pytest

from tests.docs.pages import ROOT

PATTERNS = (
    "*.md",
    "docs/**/*.md",
    "demo/*.md",
    "tests/README.md",
    "benchmarks/README.md",
    "benchmarks/undo/README.md",
)
PAGES = [page for pattern in PATTERNS for page in sorted(ROOT.glob(pattern))]
LINK = re.compile(r"\]\((?P<to>[^)\s]+)\)")
HEADING = re.compile(r"^#+ (?P<title>.+)$", re.MULTILINE)


def prose(page: Path) -> str:
    """Return a page without its code blocks."""
    return re.sub(r"^```.*?^```", "", page.read_text(encoding="utf-8"), flags=re.DOTALL | re.MULTILINE)


def anchors(page: Path) -> set[str]:
    """Return the anchors that GitHub derives from a page's headings."""
    titles = (match["title"].lower() for match in HEADING.finditer(prose(page)))
    return {re.sub(r"[^\w\- ]", "", title).replace(" ", "-") for title in titles}


@pytest.mark.parametrize("page", PAGES, ids=lambda page: str(page.relative_to(ROOT)))
def test_relative_links_and_anchors_resolve(page: Path) -> None:
    """Every relative link has a target."""
    dead = []
    for link in (match["to"] for match in LINK.finditer(prose(page))):
        if link.startswith(("http://", "https://")):
            continue
        path, _, anchor = link.partition("#")
        target = (page.parent / path).resolve() if path else page
        if not target.exists() or (anchor and anchor not in anchors(target)):
            dead.append(link)
    assert not dead


def test_index_links_to_every_manual_page() -> None:
    """The index links to every page of the manual."""
    linked = {match["to"].partition("#")[0] for match in LINK.finditer(prose(ROOT / "docs/index.md"))}
    assert {page.name for page in ROOT.glob("docs/*.md")} - {"index.md"} <= linked
