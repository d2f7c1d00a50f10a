"""The names of systems: their addresses, and the local stack's services after a change of ports."""

import inspect
import json
from types import SimpleNamespace

import pytest

from activities.catalogue import TOOLS
from embedded import Description, environment
from embedded.environment import only
from embedded.moved_ports import remember_ports
from rescind.tools._system_names import format_address


@pytest.mark.parametrize(
    ("url", "address"),
    [
        ("https://git.example/@team/app.git", "git.example/@team/app.git"),
        ("https://user:p@ss@git.example:443/@team/app", "git.example/@team/app"),
        ("https://api.example?user=a@corp.example", "api.example"),
        ("http://[::1]:81/v2#a@b", "[::1]:81/v2"),
        ("https://user:pa/s?s@git.example/app", "git.example/app"),
    ],
)
def test_address_keeps_the_host_and_drops_the_credentials(url: str, address: str) -> None:
    assert format_address(url) == address


def test_ports_of_all_earlier_starts_are_remembered(tmp_path) -> None:
    assert remember_ports(tmp_path, ["mail"]) == {}
    for port in (1, 2, 2):
        (tmp_path / "ports.json").write_text(json.dumps({"mail": port, "ui": 9}))
        history = remember_ports(tmp_path, ["mail"])
    assert history == {"mail": [1, 2]}


async def test_local_stack_maps_every_name_that_has_a_port_to_the_current_one(stack: Description) -> None:
    former = {name: [1] for name in ("aws", "sandbox", "mail", "stripe")}
    local = environment(
        stack.model_copy(update={"former_ports": former}), {"RESCIND_MOVED_SYSTEMS": '{"mine": "kept"}'}
    )
    moved, names = json.loads(local["RESCIND_MOVED_SYSTEMS"]), {"kept"}
    request = SimpleNamespace(cluster="default", service="shop", webhook="ops")
    with only(local):
        for tool in TOOLS:
            if tool.system and not tool.name.startswith(
                ("billing.", "container.", "files.", "git.", "postgres.")
            ):
                name = tool.system(request)
                names.add(await name if inspect.isawaitable(name) else name)
    assert set(moved.values()) == names
    assert moved["the mail server 127.0.0.1:1"] == f"the mail server {stack.services['mail'].address}"
