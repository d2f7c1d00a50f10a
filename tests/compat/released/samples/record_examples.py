"""Record the histories and the ledger of the example workflows, as `worker.py` and `starter.py` run them."""

import asyncio
import json
import os
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path
from unittest.mock import patch

from temporalio.client import Client

from embedded import Stack, environment
from embedded.moved_ports import remember_ports
from embedded.stack import _FAKE_SERVICES
from rescind.ledger import install
from tests.compat.released.samples import save_histories, save_ledger
from tests.rescind.tools.fake_providers import FakeProviders, connect_fake_providers
from tests.support.application import LEDGER_LOGIN, add_revoked_webhook
from tests.support.forked import kill_on_exit, read_until, start

_PROVISION = "provision --pre-approve chat.notify --on ecs --name"
_TRIP = "trip --flight LH123 --day 2099-01-10 --traveller Ada --hotel Grand --email ada@example.com --trip"
_OBJECT = {"bucket": "recorded-bucket", "key": "notes//today.txt", "metadata": {"owner": "ada"}}
_OVERWRITE = [
    {"id": "bucket", "tool": "s3.create_bucket", "arguments": {"bucket": _OBJECT["bucket"]}},
    {"id": "one", "tool": "s3.put_object", "arguments": _OBJECT | {"body": "first"}, "needs": ["bucket"]},
    {"id": "two", "tool": "s3.put_object", "arguments": _OBJECT | {"body": "second"}, "needs": ["one"]},
]


async def _run_starter(variables: dict[str, str], arguments: str, code: int, stdin: str = "") -> None:
    command = [sys.executable, "starter.py", *arguments.split()]
    process = await asyncio.to_thread(subprocess.run, command, env=variables, input=stdin.encode())
    assert process.returncode == code, arguments


async def _prepare_order(providers: FakeProviders, name: str) -> str:
    await providers.enter_order(name, "on_hold")
    customer = await providers.new_customer()
    return f"order --order {name} --customer {customer} --amount 4200 --email ada@example.com"


async def _run_examples(variables: dict[str, str], folder: Path) -> None:
    """Commit each workflow, and roll it back from its last step."""
    async with connect_fake_providers(variables) as providers:
        await _run_starter(variables, f"{_PROVISION} kept", 0)
        await _run_starter(variables, f"{_PROVISION} undone --webhook revoked", 1)
        await _run_starter(variables, await _prepare_order(providers, "kept"), 0)
        await _run_starter(variables, f"{_TRIP} kept --blind-hotel Plaza", 0)
        await providers.inject_fault("mail.rcpt", "refuse")
        await _run_starter(variables, await _prepare_order(providers, "undone"), 1)
        await providers.inject_fault("mail.rcpt", "refuse")
        await _run_starter(variables, f"{_TRIP} undone", 1)
        await _run_starter(variables, "plan -", 0, json.dumps({"steps": _OVERWRITE}))
    client = await Client.connect(variables["TEMPORAL_ADDRESS"])
    await save_histories(client, folder / "example_histories.json.gz")
    await save_ledger(variables["RESCIND_LEDGER_ADMIN_DSN"], folder, "example")


def record_examples(folder: Path) -> None:
    with (
        # The examples deploy to the fake ECS, so the stack need not contact the machine's Docker engine.
        patch("embedded.engine.sockets", return_value=[]),
        tempfile.TemporaryDirectory() as directory,
        Stack(directory, ui_port=0) as stack,
    ):
        variables = environment(stack.description)
        variables |= {
            "PYTHONPATH": os.environ["PYTHONPATH"],
            "PYTHONUNBUFFERED": "1",
            "RESCIND_SWEEP_EVERY": "0",
            "RESCIND_CHAT_WEBHOOKS": add_revoked_webhook(variables),
            "RESCIND_ECS_SECURITY_GROUPS": "sg-recorded",
            "RESCIND_ECS_EXECUTION_ROLE": "arn:aws:iam::123456789012:role/recorded",
        }
        install(variables["RESCIND_LEDGER_ADMIN_DSN"], workers=[LEDGER_LOGIN])
        # A worker that cannot find the stack takes its ECS for a real one, and drops the fake's subnet.
        command = [sys.executable, "worker.py", f"--directory={directory}"]
        with kill_on_exit(start(command, variables, cwd=Path.cwd())) as worker:
            read_until(worker, "polls the task queue")
            asyncio.run(_run_examples(variables, folder))
        remember_ports(Path(directory), _FAKE_SERVICES)  # as the next start would
        shutil.copy(Path(directory, "former-ports.json"), folder)
