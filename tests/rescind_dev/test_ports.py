"""The ports that `rescind dev` chooses."""

from contextlib import ExitStack
from pathlib import Path

import pytest

from rescind_dev import DevServers
from rescind_dev.ports import any_free


def test_ui_port_0_leaves_temporals_default_port_free(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    default = any_free()
    monkeypatch.setattr(DevServers, "wanted", {"temporal": default})
    with ExitStack() as reservations:
        first = DevServers(tmp_path, ui_port=0)._choose_ports([], reservations)
        second = DevServers(tmp_path, ui_port=any_free([default]))._choose_ports([], reservations)
    assert first["temporal"] != default == second["temporal"]
