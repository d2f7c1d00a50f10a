"""Lets the pages stay plain Markdown, so that they also read well on a git host."""

import posixpath
import re
from pathlib import Path

from sphinx.application import Sphinx
from sphinx.util import logging

_LOG = logging.getLogger(__name__)
_FILE_LINK = re.compile(r"\[(?P<label>[^\]]+)\]\((?P<path>(?:\.\.|samples)/[^)#]+)[^)]*\)")


def _append_navigation(_app: Sphinx, page: str, source: list[str]) -> None:
    """Build the sidebar from the sections and list items of index.md."""
    if page != "index":
        return
    for section in source[0].split("\n## ")[1:]:
        caption = section.partition("\n")[0]
        pages = "\n".join(re.findall(r"^- \[[^\]]+\]\(([\w-]+)\.md\)", section, re.MULTILINE))
        source[0] += f"\n```{{toctree}}\n:hidden:\n:caption: {caption}\n\n{pages}\n```\n"


def _replace_repository_links(app: Sphinx, page: str, source: list[str]) -> None:
    """Check links to folders and to files outside docs/, and show their paths as text. A sample becomes a download."""

    def format_path(link: re.Match[str]) -> str:
        label, path = link["label"], posixpath.normpath(f"docs/{page}/../{link['path']}")
        target = Path(app.srcdir).parent / path
        if path.startswith("docs/") and not target.is_dir():
            return link[0]
        if not target.exists():
            _LOG.warning("broken link: %s is not in the repository", path, location=page)
        return f"`{path}`" if path.endswith(label.strip("`")) else f"{label} (`{path}`)"

    source[0] = _FILE_LINK.sub(format_path, source[0])


def _omit_reports_from_navigation(_app: Sphinx, page: str, source: list[str]) -> None:
    """Build the generated reports as pages that are reached only by links."""
    if page.startswith("reports/"):
        source[0] = f"---\norphan: true\n---\n{source[0]}"


def setup(app: Sphinx) -> None:
    """Register the extension."""
    app.connect("source-read", _append_navigation)
    app.connect("source-read", _replace_repository_links)
    app.connect("source-read", _omit_reports_from_navigation)
