"""A shop with its own codec, interceptor, activities and old histories keeps them all and gains a tool and a saga."""

import json
import os
import re
import shutil
import subprocess
import sys
import sysconfig
import venv
import zipfile
from email.message import Message
from email.parser import Parser
from pathlib import Path
from typing import Any

import pytest
from google.protobuf.json_format import MessageToDict
from pydantic import JsonValue
from temporalio.client import Client

from tests.install.conftest import wheel
from tests.install.environments import run_command

__all__ = ["wheel"]

pytestmark = pytest.mark.release

HERE = Path(__file__).parent
ROOT = HERE.parents[2]
OLD_HISTORY = HERE / "histories" / "greeting.json"
ENCRYPTED = "YmluYXJ5L2VuY3J5cHRlZA=="
"""`binary/encrypted` in base64, as a history shows a payload's encoding."""


@pytest.fixture(scope="session")
def told(
    wheel: Path, stack_environment: dict[str, str], ledger_dsn: str, tmp_path_factory: pytest.TempPathFactory
) -> dict[str, Any]:
    """What the shop says after it has run in an environment of its own, with the wheel."""
    folder = tmp_path_factory.mktemp("shop")
    python = environment_with(wheel, folder / "venv")
    shutil.copytree(HERE / "shop", folder / "shop", ignore=shutil.ignore_patterns("__pycache__"))
    (folder / "shelf").mkdir()
    command = (python, "-m", "shop.run", stack_environment["TEMPORAL_ADDRESS"], ledger_dsn, OLD_HISTORY)
    environment = {"PATH": os.environ["PATH"], "SHOP_SHELF": str(folder / "shelf")}
    return json.loads(run_command(*command, cwd=folder, env=environment)) | {"venv": str(folder / "venv")}


def environment_with(wheel: Path, folder: Path) -> Path:
    """An environment with the wheel, and the libraries of the running one behind it."""
    venv.create(folder, with_pip=False, symlinks=True)
    python = folder / "bin" / "python"
    command = ["-m", "pip", "--python", str(python), "install", "-q", "--no-deps", "--no-index", str(wheel)]
    subprocess.run([sys.executable, *command], check=True, capture_output=True)
    (site,) = folder.glob("lib/python*/site-packages")
    (site / "libraries.pth").write_text(sysconfig.get_path("purelib") + "\n")
    return python


def test_wheel_contains_only_sdk_and_dev_packages(wheel: Path) -> None:
    """It has `rescind` with its SQL and its types, the servers for development, and nothing of this application."""
    names = zipfile.ZipFile(wheel).namelist()
    wanted = {
        path.relative_to(ROOT).as_posix()
        for package in ("rescind", "rescind_dev")
        for path in (ROOT / package).rglob("*")
        if path.is_file() and path.suffix != ".pyc"
    }
    assert {
        "rescind/py.typed",
        "rescind/_core/ledger/sql/schema.sql",
        "rescind/_core/ledger/sql/migrations/004_attempt_deadlines.sql",
        "rescind/cli/project/worker.py.txt",
    } <= wanted
    information = f"{wheel.name.split('-py3')[0]}.dist-info/"
    assert {name for name in names if not name.startswith(information)} == wanted


def test_wheel_requires_core_dependencies_and_lists_providers_as_extras(wheel: Path) -> None:
    """It needs what the SDK imports; providers' clients are extras."""
    metadata = _metadata(wheel)
    requires = list(metadata.get_all("Requires-Dist", []))
    needed = {_name(each) for each in requires if "extra ==" not in each}
    optional = {_name(each) for each in requires if "extra ==" in each}
    assert needed == {"temporalio", "pydantic", "psycopg", "psycopg-pool", "stamina", "typer", "rich"}
    assert {"aws", "docker", "http"} <= set(metadata.get_all("Provides-Extra", []))
    assert {"boto3", "docker", "httpx"} <= optional
    assert metadata["License-Expression"] == "Apache-2.0"


def _metadata(wheel: Path) -> Message:
    with zipfile.ZipFile(wheel) as opened:
        (name,) = (name for name in opened.namelist() if name.endswith(".dist-info/METADATA"))
        return Parser().parsestr(opened.read(name).decode())


def _name(requirement: str) -> str:
    return re.split(r"[^A-Za-z0-9_.-]", requirement)[0]


def test_it_is_the_wheels_rescind_that_runs(told: dict[str, Any]) -> None:
    """The SDK comes from the shop's environment, and no module of this application can be imported there."""
    assert told["rescind"].startswith(told["venv"])
    assert told["importable"] == []


def test_existing_workflow_and_interceptor_keep_working(told: dict[str, Any]) -> None:
    """Its workflow answers as before, its interceptor sees its activity and those of the saga."""
    assert told["greeting"] == "hello Ada Lovelace, for the 4th time"
    assert told["ran"]["greet"] == 1
    assert told["ran"]["put_aside"] == 3
    assert told["ran"]["put_back"] == 1


def test_added_saga_commits_on_success_and_is_undone_on_failure(told: dict[str, Any]) -> None:
    """A saga that stands when it is committed, and leaves the shelf as it was when a book can't be had."""
    assert told["done"] == ["Lovelace"]
    assert told["shelf after done"] == ["Lovelace"]
    failure_type, message = told["undone"]
    assert failure_type == "SagaUndone"
    assert "put_aside#2" in message
    assert "out of print: there is none" in message
    assert told["shelf after undone"] == ["Lovelace"]


@pytest.mark.parametrize("run", ["greeting", "done", "undone"])
async def test_history_payloads_are_all_encrypted_by_custom_codec(
    told: dict[str, Any], stack_environment: dict[str, str], run: str
) -> None:
    """All payloads of the histories are encrypted, the saga's included; no word of a customer or a book is found."""
    client = await Client.connect(stack_environment["TEMPORAL_ADDRESS"])
    history = await client.get_workflow_handle(f"{told['queue']}/{run}").fetch_history()
    encodings = [encoding for event in history.events for encoding in _encodings(MessageToDict(event))]
    assert len(encodings) > 3
    assert set(encodings) == {ENCRYPTED}
    plain = b"".join(event.SerializeToString() for event in history.events)
    for word in (b"Lovelace", b"Babbage", b"out of print", b"put aside"):
        assert word not in plain


def _encodings(part: JsonValue) -> list[str]:
    """The encodings of the payloads in a part of a history.

    What the SDK's core notes for itself is left out: a local activity's number, type and times, and the name of a
    patch. So are search attributes, which the server has to read: a saga's state in one word.
    """
    if isinstance(part, list):
        return [encoding for each in part for encoding in _encodings(each)]
    if not isinstance(part, dict):
        return []
    metadata = part.get("metadata")
    if isinstance(metadata, dict) and "encoding" in metadata:
        return [str(metadata["encoding"])]
    if part.get("markerName") == "core_patch":
        return []
    details = part.get("details")
    if part.get("markerName") == "core_local_activity" and isinstance(details, dict):
        return _encodings(details.get("result"))
    return [
        encoding for name, each in part.items() if name != "searchAttributes" for encoding in _encodings(each)
    ]
