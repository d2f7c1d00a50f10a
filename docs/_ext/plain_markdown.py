"""Lets the pages stay plain Markdown, so that they also read well on a git host."""

import os
import posixpath
import re
import shutil
from pathlib import Path

from sphinx.application import Sphinx
from sphinx.util import logging

_LOG = logging.getLogger(__name__)
_PARENT_LINK = re.compile(r"\[(?P<label>[^\]]+)\]\((?P<path>\.\./[^)#]+)[^)]*\)")


def _append_navigation(_app: Sphinx, page: str, source: list[str]) -> None:
    """Build the sidebar from the sections and list items of index.md."""
    if page != "index":
        return
    for section in source[0].split("\n## ")[1:]:
        caption = section.partition("\n")[0]
        pages = "\n".join(re.findall(r"^- \[[^\]]+\]\(([\w-]+)\.md\)", section, re.MULTILINE))
        source[0] += f"\n```{{toctree}}\n:hidden:\n:caption: {caption}\n\n{pages}\n```\n"


def _format_download(app: Sphinx, path: str, label: str) -> str:
    """Offer a copy of a sample under the name in its link, or else under its own name without `.txt`."""
    sample = Path(app.srcdir).parent / path
    copy = Path(app.doctreedir, "samples", sample.name, label if label.endswith(".py") else sample.stem)
    copy.parent.mkdir(parents=True, exist_ok=True)
    shutil.copy2(sample, copy)
    return f"{{download}}`{label} </{os.path.relpath(copy, app.srcdir)}>`"


def _replace_repository_links(app: Sphinx, page: str, source: list[str]) -> None:
    """Check links to files outside docs/. The site offers a sample as a download, and shows any other path as text."""

    def format_path(link: re.Match[str]) -> str:
        label, path = link["label"], posixpath.normpath(f"docs/{page}/../{link['path']}")
        if path.startswith("docs/"):
            return link[0]
        if not (Path(app.srcdir).parent / path).exists():
            _LOG.warning("broken link: %s is not in the repository", path, location=page)
        elif path.startswith("tests/docs/samples/") and path.endswith(".txt"):
            return _format_download(app, path, label.strip("`"))
        return f"`{path}`" if path.endswith(label.strip("`")) else f"{label} (`{path}`)"

    source[0] = _PARENT_LINK.sub(format_path, source[0])


def _omit_reports_from_navigation(_app: Sphinx, page: str, source: list[str]) -> None:
    """Build the generated reports as pages that are reached only by links."""
    if page.startswith("reports/"):
        source[0] = f"---\norphan: true\n---\n{source[0]}"


def setup(app: Sphinx) -> None:
    """Register the extension."""
    app.connect("source-read", _append_navigation)
    app.connect("source-read", _replace_repository_links)
    app.connect("source-read", _omit_reports_from_navigation)
