"""A namespace whose worker has an operator policy and encrypts, real SSH keys, and a login provider."""

import base64
import os
import subprocess
import uuid
from collections.abc import AsyncIterator, Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any
from urllib.parse import parse_qs, urlsplit

import httpx
import pytest
from temporalio.client import Client
from temporalio.worker import Worker

from rescind import RescindPlugin
from rescind.identity import Proof, Statement, sign_statement
from rescind.ledger import Ledger
from tests.rescind.identity.workflows import RunScript, UndoChanges
from tests.rescind.namespaces import new_namespace
from tests.rescind.recovery.staged import install_ledger, shared_stage, stage
from tests.rescind.sagas import Sagas
from tests.rescind.toy_world import TOOLS
from tests.support.login_provider import run_login_provider

__all__ = ["shared_stage", "stage"]

ENCRYPTION_KEYS = " ".join(
    f"{name}:{base64.b64encode(os.urandom(32)).decode()}" for name in ("new", "digest")
)
KEY_TYPES = {"anna": "ed25519", "ben": "ecdsa", "cleo": "rsa", "stranger": "ed25519"}
POLICY = """
[login]
issuer = "{issuer}"
client_id = "rescind"

[people."Anna@example.com"]
keys = ["{anna}"]
groups = ["press", "oncall"]

[people."ben@example.com"]
keys = ["{ben}"]
groups = ["press", "oncall"]

[people."cleo@example.com"]
keys = ["{cleo}"]
groups = ["oncall"]

[[rules]]
tools = "toy.shout"
groups = ["press"]
pre_approval = false

[[rules]]
tools = "toy.make_[bd]*"
groups = ["press"]

[[rules]]
tools = "*"
groups = ["oncall"]
"""


@dataclass
class People:
    """Makes proofs with the key or the login of a person."""

    keys: Path
    issuer: str

    def sign(self, name: str, statement: Statement) -> Proof:
        return sign_statement(statement, self.keys / name)

    async def log_in(
        self, name: str, statement: Statement, *, client_id: str = "rescind", **claims: Any
    ) -> Proof:
        """Run the authorization code flow as a browser and the console would."""
        shared = {"redirect_uri": "http://127.0.0.1/callback"}
        query = shared | {"client_id": client_id, "response_type": "code", "scope": "openid email"}
        async with httpx.AsyncClient(base_url=self.issuer, timeout=60) as web:
            await web.put(f"/users/{name}", json={"email": f"{name}@example.com"} | claims)
            back = await web.post(
                "/oauth2/authorize", params=query | {"nonce": statement.nonce}, data={"sub": name}
            )
            code = parse_qs(urlsplit(back.headers["location"]).query)["code"][0]
            form = shared | {"grant_type": "authorization_code", "code": code}
            tokens = await web.post("/oauth2/token", data=form, auth=(client_id, "secret"))
        return Proof(statement=statement.text, signature=tokens.json()["id_token"])


@pytest.fixture(scope="package")
def ssh_keys(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A folder with each person's key."""
    folder = tmp_path_factory.mktemp("keys")
    for name, kind in KEY_TYPES.items():
        bits = ["-b", "2048"] if kind == "rsa" else []
        subprocess.run(["ssh-keygen", "-q", "-t", kind, *bits, "-N", "", "-f", folder / name], check=True)
    return folder


@pytest.fixture(scope="package")
def people(ssh_keys: Path) -> Iterator[People]:
    with run_login_provider() as issuer:
        yield People(ssh_keys, issuer)


def write_policy(folder: Path, ssh_keys: Path, issuer: str) -> Path:
    keys = {name: (ssh_keys / f"{name}.pub").read_text().strip() for name in KEY_TYPES}
    (path := folder / "operators.toml").write_text(POLICY.format(issuer=issuer, **keys))
    return path


@pytest.fixture(scope="package")
def policy_file(people: People) -> Path:
    return write_policy(people.keys, people.keys, people.issuer)


@pytest.fixture(scope="module")
def ledger_dsn(stack_environment: dict[str, str]) -> str:
    """A separate ledger, because the commands of other tests could not read its encrypted approval requests."""
    return install_ledger(stack_environment)[1]


@pytest.fixture(scope="module")
async def sagas(
    stack_environment: dict[str, str], ledger_dsn: str, policy_file: Path
) -> AsyncIterator[Sagas]:
    address, queue = stack_environment["TEMPORAL_ADDRESS"], f"identity-{uuid.uuid4()}"
    plugin = RescindPlugin(
        TOOLS, ledger=ledger_dsn, sweeping=None, keys=ENCRYPTION_KEYS, operators=policy_file
    )
    client = await Client.connect(
        address, namespace=await new_namespace(address, "identity"), plugins=[plugin]
    )
    async with (
        Ledger(ledger_dsn, connections=2, keys=ENCRYPTION_KEYS) as ledger,
        Worker(client, task_queue=queue, workflows=[RunScript, UndoChanges]),
    ):
        yield Sagas(client, ledger, queue)
