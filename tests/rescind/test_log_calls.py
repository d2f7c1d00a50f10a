"""Temporal's loggers append the workflow ID to the format string, so a `%` in it breaks calls with arguments."""

import ast
import re

import pytest

from tests.rescind.test_imports import sources

LOG_METHOD = re.compile(r"log|(workflow|activity)\.logger\.\w+")


@pytest.mark.ci
def test_messages_for_temporal_loggers_are_already_formatted() -> None:
    calls = {
        f"{path}:{node.lineno}": len(node.args) - name.endswith(".log")
        for path, source in sources().items()
        if ".logger." in source
        for node in ast.walk(ast.parse(source))
        if isinstance(node, ast.Call) and LOG_METHOD.fullmatch(name := ast.unparse(node.func))
    }
    assert calls
    assert [call for call, arguments in calls.items() if arguments > 1] == []
