"""Sphinx configuration. `make docs` builds the manual into build/docs and treats warnings as errors."""

import sys
import tomllib
from pathlib import Path

_ROOT = Path(__file__).resolve().parents[1]
sys.path.insert(0, str(_ROOT))

project = "Rescind"
release = tomllib.loads((_ROOT / "pyproject.toml").read_text(encoding="utf-8"))["project"]["version"]

extensions = [
    "myst_parser",
    "sphinx.ext.autodoc",
    "sphinx.ext.napoleon",
    "sphinxcontrib.mermaid",  # The browser draws the diagrams; the build downloads nothing.
    "docs._ext.api_reference",
    "docs._ext.autodoc_format",
    "docs._ext.cli_reference",
    "docs._ext.plain_markdown",
    "docs._ext.state_transitions",
]

smartquotes = False  # They would turn the hyphens of --flags into dashes.
myst_heading_anchors = 6
myst_fence_as_directive = ["mermaid"]

add_module_names = False
autodoc_inherit_docstrings = False
autodoc_member_order = "bysource"
autodoc_use_type_comments = False
napoleon_attr_annotations = False  # The signature has the types, without private module paths.
napoleon_custom_sections = [
    (f"{group} options", "params_style")
    for group in ("Outcome", "Verification", "Undo", "Derived", "Deployment")
]
napoleon_numpy_docstring = False
napoleon_use_ivar = True
python_maximum_signature_line_length = 88
toc_object_entries_show_parents = "hide"

html_theme = "furo"
html_show_copyright = False
html_copy_source = False
