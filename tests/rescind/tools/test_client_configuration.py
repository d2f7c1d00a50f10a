"""The packaged tools follow their clients' configuration unless Rescind's own variables override it."""

import os
import subprocess
from pathlib import Path

import pytest
from typer.testing import CliRunner

from activities.catalogue import TOOLS
from activities.settings import ignore_personal_accounts
from embedded.environment import only
from rescind import Tool
from rescind.cli._app import app
from rescind.evidence import NothingHappened, Refused
from rescind.tools._aws import get_consistency_delay, s3_client
from rescind.tools._http import get_httpx_verify_option
from rescind.tools._settings import settings
from rescind.tools.docker._engine import connect_to_docker
from rescind.tools.git._config import resolve_remote
from rescind.tools.stripe._client import get_api_key

pytestmark = pytest.mark.usefixtures("unconfigured")


def test_s3_endpoint_follows_aws_config_unless_overridden(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Only AWS itself is assumed to return stale reads. No request is sent."""
    assert get_consistency_delay("s3") > 0
    (tmp_path / "config").write_text("[default]\nendpoint_url = http://127.0.0.1:1\n")
    monkeypatch.setenv("AWS_CONFIG_FILE", str(tmp_path / "config"))
    assert (s3_client().meta.endpoint_url, get_consistency_delay("s3")) == ("http://127.0.0.1:1", 0)
    monkeypatch.setenv("RESCIND_S3_ENDPOINT", "http://127.0.0.1:2")
    assert s3_client().meta.endpoint_url == "http://127.0.0.1:2"


@pytest.mark.release
@pytest.mark.parametrize("prefix", ["unix:///", "unix://"])
def test_docker_client_follows_docker_host_unless_overridden(
    docker_host: str, prefix: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("DOCKER_HOST", docker_host.replace("unix:///", prefix))
    with connect_to_docker() as client:
        assert Path(client.info()["DockerRootDir"]).parent.name in docker_host
    monkeypatch.setenv("RESCIND_DOCKER_HOST", f"{docker_host}-missing")
    with pytest.raises(NothingHappened), connect_to_docker():
        pass


def test_uppercase_scheme_verifies_certificates() -> None:
    assert get_httpx_verify_option("HTTPS://127.0.0.1/hook") is not False


def test_no_database_is_assumed() -> None:
    with pytest.raises(Refused):
        settings().database("default")


def test_only_the_example_ignores_personal_accounts(tmp_path: Path) -> None:
    subprocess.run("git init -q && git remote add origin app.git", shell=True, check=True)
    readers = (get_api_key, lambda: settings().database("default"), lambda: resolve_remote("origin")[0])
    with only(os.environ | {"STRIPE_API_KEY": "sk_test_own", "PGDATABASE": "own"}):
        assert [read() for read in readers] == ["sk_test_own", "", str(tmp_path / "app.git")]
        ignore_personal_accounts()
        for read in readers:
            with pytest.raises(Refused):
                read()


def test_listed_imports_provide_every_packaged_tool() -> None:
    lines = [line.strip() for line in CliRunner().invoke(app, ["tools"]).stdout.splitlines()]
    names: dict[str, object] = {}
    exec("\n".join(line for line in lines if line.startswith("from rescind.")), names)
    packaged = {tool.name for tool in TOOLS if tool.forward.__module__.startswith("rescind.")}
    assert {value.name for value in names.values() if isinstance(value, Tool)} == packaged != set()
