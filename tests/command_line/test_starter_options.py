"""Options of `starter.py` that may be combined with `--file`."""

import pytest
from typer.testing import CliRunner

from starter import app


@pytest.mark.parametrize("command", ["provision", "order", "trip"])
def test_again_with_a_file(command, tmp_path):
    """The options are accepted, so the command goes on to read the file."""
    missing = str(tmp_path / "missing.yaml")
    result = CliRunner().invoke(app, [command, "--file", missing, "--again"])
    assert missing in str(result.exception)
