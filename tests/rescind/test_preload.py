"""An optional module whose import has failed never appears in `sys.modules` again."""

import sys
from importlib import import_module
from types import SimpleNamespace

import pytest


def test_missing_mcp_extra_shows_no_half_imported_module_to_other_workflows(monkeypatch):
    """pydantic-ai tries this import in each run, and takes the module's presence for its success."""
    import_module("rescind.agents.pydantic_ai")
    was_present = []
    watcher = SimpleNamespace(find_spec=lambda *_: was_present.append("pydantic_ai.mcp" in sys.modules))
    monkeypatch.setattr(sys, "meta_path", [watcher, *sys.meta_path])

    with pytest.raises(ImportError, match=r"pydantic-ai-slim\[mcp\]"):
        import_module("pydantic_ai.mcp")

    assert set(was_present) == {False}
