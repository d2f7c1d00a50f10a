"""The per-user backend keeps its data private, and its workers reject input from clients without the keys."""

import asyncio
import base64
import os
import stat
import urllib.error
import urllib.request
import uuid
from collections.abc import AsyncIterator
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path

import psycopg
import pytest
from psycopg.conninfo import conninfo_to_dict
from temporalio.api.command.v1 import Command
from temporalio.api.common.v1 import Payload, Payloads, WorkflowExecution, WorkflowType
from temporalio.api.enums.v1 import CommandType
from temporalio.api.history.v1 import HistoryEvent
from temporalio.api.taskqueue.v1 import TaskQueue
from temporalio.api.workflowservice import v1 as service
from temporalio.client import (
    Client,
    ScheduleActionStartWorkflow,
    ScheduleOverlapPolicy,
    ScheduleUpdate,
    WorkflowFailureError,
    WorkflowHandle,
    WorkflowUpdateFailedError,
)
from temporalio.converter import DataConverter
from temporalio.exceptions import ApplicationError
from temporalio.service import RPCError
from temporalio.worker import UnsandboxedWorkflowRunner, Worker

from rescind.encryption import KeyRing
from rescind.mcp._backend import Backend, open_backend
from rescind.mcp._backend._signatures import MAX_AGE_SECONDS, Signer
from rescind.recovery import SWEEP_ID, fetch_sweep_count
from rescind_dev import ports
from rescind_dev.http import DIRECT
from tests.rescind.mcp.backend.conftest import use_directory
from tests.rescind.mcp.backend.notes import (
    QUEUE,
    CallTouch,
    CreateNote,
    Inbox,
    Relay,
    run_worker,
    write_note,
)
from tests.rescind.mcp.backend.support import find_backend_processes, wait_until


@dataclass
class Clients:
    """The backend, its user's client, and a client that has no keys."""

    backend: Backend
    user: Client
    keyless: Client


@pytest.fixture(scope="module")
async def clients(tmp_path_factory: pytest.TempPathFactory) -> AsyncIterator[Clients]:
    with use_directory(tmp_path_factory.mktemp("guard") / "private"), pytest.MonkeyPatch.context() as patch:
        patch.setenv("RESCIND_ENCRYPT", "0")  # meant for other servers
        async with open_backend() as backend, run_worker(backend) as user:
            yield Clients(backend, user, await Client.connect(backend.address))


def new_id() -> str:
    return str(uuid.uuid4())


async def start_inbox(clients: Clients) -> WorkflowHandle:
    return await clients.user.start_workflow(Inbox.run, "first", id=new_id(), task_queue=QUEUE)


async def close_inbox(inbox: WorkflowHandle) -> list[str]:
    await inbox.signal(Inbox.close)
    return await inbox.result()


async def find_event(handle: WorkflowHandle, name: str) -> HistoryEvent | None:
    events = (await handle.fetch_history()).events
    return next((event for event in events if event.HasField(f"{name}_event_attributes")), None)


async def assert_rejected(handle: WorkflowHandle) -> None:
    """The run failed, rather than retrying its workflow task and occupying its ID."""
    with pytest.raises(WorkflowFailureError):
        await handle.result()
    event = await find_event(handle, "workflow_execution_failed")
    assert event
    failure = event.workflow_execution_failed_event_attributes.failure
    failure = failure.cause if failure.HasField("cause") else failure
    assert failure.application_failure_info.type == "InputRejected"


async def replay_start(
    clients: Clients, original: str, *, workflow_id: str, workflow_type: str = "", header: str = ""
) -> WorkflowHandle:
    event = await find_event(clients.keyless.get_workflow_handle(original), "workflow_execution_started")
    assert event
    started = event.workflow_execution_started_event_attributes
    if header:
        started.header.fields[header].CopyFrom(Payload(data=b"1"))
    request = service.StartWorkflowExecutionRequest(
        namespace="default",
        workflow_id=workflow_id,
        workflow_type=WorkflowType(name=workflow_type or started.workflow_type.name),
        task_queue=TaskQueue(name=QUEUE),
        input=started.input,
        header=started.header,
        request_id=new_id(),
    )
    response = await clients.keyless.workflow_service.start_workflow_execution(request)
    return clients.user.get_workflow_handle(workflow_id, run_id=response.run_id)


async def sweep_until(client: Client, count: int) -> None:
    async def has_reached_count() -> bool:
        if (await fetch_sweep_count(client) or 0) >= count:
            return True
        with suppress(RPCError):  # until the worker has created the schedule
            await client.get_schedule_handle(SWEEP_ID).trigger()
        await asyncio.sleep(0.3)
        return False

    await wait_until(has_reached_count)


async def test_messages_from_client_with_key_are_accepted(clients: Clients) -> None:
    """Children, signals between workflows, continue-as-new, Updates and the scheduled sweep all pass."""
    relayed = await clients.user.execute_workflow(Relay.run, 1, id=new_id(), task_queue=QUEUE)
    assert relayed == ["from the parent", "external"]
    inbox = await clients.user.start_workflow(
        Inbox.run, "first", id=new_id(), task_queue=QUEUE, start_signal="add", start_signal_args=["second"]
    )
    assert await inbox.execute_update(Inbox.append, "third") == 3
    assert await close_inbox(inbox) == ["first", "second", "third"]

    await sweep_until(clients.user, 2)


@pytest.mark.parametrize("kind", ["plain text", "no arguments", "another key", "system workflow"])
async def test_start_without_key_fails_and_runs_no_step(clients: Clients, tmp_path: Path, kind: str) -> None:
    """The workflow fails and runs no step."""
    client, name, queue = clients.keyless, "WriteNote", QUEUE
    args = [CreateNote(path=str(tmp_path / "note"), text="x").model_dump()]
    if kind == "another key":
        codec = KeyRing(f"user:{base64.b64encode(os.urandom(32)).decode()}")
        client = await Client.connect(
            clients.backend.address, data_converter=DataConverter(payload_codec=codec)
        )
    elif kind == "no arguments":
        name, args = "Inbox", []
    elif kind == "system workflow":
        name, queue, args = "rescind.Sweep", "rescind-operations", [{}]
    handle = await client.start_workflow(name, args=args, id=f"rescind-sweep-{new_id()}", task_queue=queue)
    await assert_rejected(clients.user.get_workflow_handle(handle.id))
    assert not (tmp_path / "note").exists()


async def test_signals_and_updates_without_the_key(clients: Clients) -> None:
    """They are dropped or rejected, with or without arguments, and the workflow continues."""
    inbox = await start_inbox(clients)
    keyless = clients.keyless.get_workflow_handle(inbox.id)
    await keyless.signal("add", "plain text")
    await keyless.signal("close")
    reference = Payload(
        metadata={
            "encoding": b"json/protobuf",
            "messageType": b"temporal.api.sdk.v1.ExternalStorageReference",
        },
        data=b"{}",
    )
    damaged = Payload(
        metadata={"encoding": b"binary/rescind-encrypted", "encryption-key-id": b"user"}, data=b"x"
    )
    for payload in (reference, damaged):
        await clients.keyless.workflow_service.signal_workflow_execution(
            service.SignalWorkflowExecutionRequest(
                namespace="default",
                workflow_execution=WorkflowExecution(workflow_id=inbox.id),
                signal_name="add",
                input=Payloads(payloads=[payload]),
            )
        )
    with pytest.raises(WorkflowUpdateFailedError) as raised:
        await keyless.execute_update("clear", "plain text")
    assert isinstance(raised.value.cause, ApplicationError)
    assert raised.value.cause.type == "InputRejected"
    assert await inbox.execute_update(Inbox.append, "second") == 2
    assert await close_inbox(inbox) == ["first", "second"]


async def test_activity_scheduled_without_key_does_not_run(clients: Clients, tmp_path: Path) -> None:
    """The activity does not run."""
    runner = UnsandboxedWorkflowRunner()
    async with Worker(clients.keyless, task_queue="keyless", workflows=[CallTouch], workflow_runner=runner):
        handle = await clients.keyless.start_workflow(
            CallTouch.run, args=[str(tmp_path / "touched"), QUEUE], id=new_id(), task_queue="keyless"
        )
        with pytest.raises(WorkflowFailureError):
            await handle.result()
    assert not (tmp_path / "touched").exists()


async def test_activity_replayed_from_another_run_does_not_run(clients: Clients, tmp_path: Path) -> None:
    """Valid ciphertext and a valid signature do not run the activity a second time."""
    path, workflow_id = tmp_path / "touched", new_id()
    await clients.user.execute_workflow(
        CallTouch.run, args=[str(path), QUEUE], id=workflow_id, task_queue=QUEUE
    )
    path.unlink()
    event = await find_event(clients.keyless.get_workflow_handle(workflow_id), "activity_task_scheduled")
    assert event
    scheduled = event.activity_task_scheduled_event_attributes
    copied = ("activity_id", "activity_type", "task_queue", "header", "input", "start_to_close_timeout")
    await clients.keyless.start_workflow("Copy", id=workflow_id, task_queue="copy")
    task = await clients.keyless.workflow_service.poll_workflow_task_queue(
        service.PollWorkflowTaskQueueRequest(namespace="default", task_queue=TaskQueue(name="copy"))
    )
    command = Command(
        command_type=CommandType.COMMAND_TYPE_SCHEDULE_ACTIVITY_TASK,
        schedule_activity_task_command_attributes={name: getattr(scheduled, name) for name in copied},
    )
    await clients.keyless.workflow_service.respond_workflow_task_completed(
        service.RespondWorkflowTaskCompletedRequest(
            namespace="default", task_token=task.task_token, commands=[command]
        )
    )
    await wait_until(
        lambda: find_event(clients.keyless.get_workflow_handle(workflow_id), "activity_task_failed")
    )
    assert not path.exists()


@pytest.mark.parametrize("outcome", ["result", "failure"])
async def test_activity_outcome_without_key_is_rejected(clients: Clients, outcome: str) -> None:
    """The workflow sees a rejection instead of the reported result or error type."""
    queue = new_id()
    handle = await clients.user.start_workflow(
        CallTouch.run, args=["unused", queue], id=new_id(), task_queue=QUEUE
    )
    task = await clients.keyless.workflow_service.poll_activity_task_queue(
        service.PollActivityTaskQueueRequest(namespace="default", task_queue=TaskQueue(name=queue))
    )
    activity = clients.keyless.get_async_activity_handle(task_token=task.task_token)
    await (
        activity.complete("done")
        if outcome == "result"
        else activity.fail(ApplicationError("", type="Refused"))
    )
    await assert_rejected(handle)


@pytest.mark.parametrize("change", ["workflow ID", "workflow type", "header", "reset"])
async def test_replayed_start_does_not_repeat_write(clients: Clients, tmp_path: Path, change: str) -> None:
    """A start from the history does not write the file again."""
    path = tmp_path / "note"
    original = await write_note(clients.user, path)
    path.unlink()
    if change == "reset":
        response = await clients.keyless.workflow_service.reset_workflow_execution(
            service.ResetWorkflowExecutionRequest(
                namespace="default",
                workflow_execution=WorkflowExecution(workflow_id=original),
                workflow_task_finish_event_id=4,
                request_id=new_id(),
            )
        )
        handle = clients.user.get_workflow_handle(original, run_id=response.run_id)
    else:
        handle = await replay_start(
            clients,
            original,
            workflow_id=new_id() if change == "workflow ID" else original,
            workflow_type="Inbox" if change == "workflow type" else "",
            header="tenant" if change == "header" else "",
        )
    await assert_rejected(handle)
    assert not path.exists()


async def test_signal_with_ciphertext_of_another_workflow_is_rejected(clients: Clients) -> None:
    """A payload decrypts only for the workflow ID that it was sent to."""
    inboxes, signals = [await start_inbox(clients), await start_inbox(clients)], []
    for inbox, message in zip(inboxes, ("for one", "for the other"), strict=True):
        await inbox.signal(Inbox.add, message)
        await wait_until(partial(find_event, inbox, "workflow_execution_signaled"))
        event = await find_event(inbox, "workflow_execution_signaled")
        assert event
        signals.append(event.workflow_execution_signaled_event_attributes)
    await clients.keyless.workflow_service.signal_workflow_execution(
        service.SignalWorkflowExecutionRequest(
            namespace="default",
            workflow_execution=WorkflowExecution(workflow_id=inboxes[0].id),
            signal_name="add",
            header=signals[0].header,
            input=signals[1].input,
        )
    )
    assert await close_inbox(inboxes[0]) == ["first", "for one"]


@pytest.mark.parametrize("name", ["append", "clear"])
async def test_replayed_update_is_rejected(clients: Clients, name: str) -> None:
    """An accepted Update cannot be sent again under a new ID or to another handler."""
    inbox = await start_inbox(clients)
    await inbox.execute_update(Inbox.append, "second")
    event = await find_event(inbox, "workflow_execution_update_accepted")
    assert event
    request = event.workflow_execution_update_accepted_event_attributes.accepted_request
    request.input.name, request.meta.update_id = name, new_id()
    response = await clients.keyless.workflow_service.update_workflow_execution(
        service.UpdateWorkflowExecutionRequest(
            namespace="default", workflow_execution=WorkflowExecution(workflow_id=inbox.id), request=request
        )
    )
    assert response.outcome.failure.application_failure_info.type == "InputRejected"
    assert await close_inbox(inbox) == ["first", "second"]


async def test_sweep_result_without_key_is_ignored_and_schedule_repaired(clients: Clients) -> None:
    """The next worker still starts and repairs the schedule, and later sweeps ignore that result."""
    await sweep_until(clients.user, 1)
    schedule = clients.keyless.get_schedule_handle(SWEEP_ID)
    action = ScheduleActionStartWorkflow("Relay", 0, id="keyless-sweep", task_queue="keyless-sweep")
    await schedule.update(lambda update: ScheduleUpdate(replace(update.description.schedule, action=action)))
    runner = UnsandboxedWorkflowRunner()
    async with Worker(
        clients.keyless, task_queue="keyless-sweep", workflows=[Relay, Inbox], workflow_runner=runner
    ):

        async def find_run() -> str | None:
            latest = (await schedule.describe()).info.recent_actions[-1:]
            workflow_id = latest and getattr(latest[0].action, "workflow_id", "")
            return workflow_id if workflow_id and workflow_id.startswith("keyless") else None

        await schedule.trigger(overlap=ScheduleOverlapPolicy.BUFFER_ONE)
        await wait_until(find_run)
        await clients.keyless.get_workflow_handle(str(await find_run())).result()
        count = await fetch_sweep_count(clients.user) or 0
        async with run_worker(clients.backend) as client:
            await sweep_until(client, count + 1)


def test_signature_expires_and_its_timestamp_cannot_be_changed() -> None:
    """It expires, and its time cannot be changed."""
    signer, fields = Signer("keys"), ("id", "type", "")
    headers = signer.sign("start", fields, {})
    (payload,) = headers.values()
    signed, _, tag = payload.data.partition(b":")
    late = int(signed) + MAX_AGE_SECONDS + 1
    assert signer.is_valid("start", fields, headers, received=late - 1)
    assert not signer.is_valid("start", fields, headers, received=late)
    payload.data = b"%d:%s" % (late, tag)
    assert not signer.is_valid("start", fields, headers, received=late)


async def test_stored_data_is_encrypted_and_private_to_user(clients: Clients, tmp_path: Path) -> None:
    """No file has a request in plain text, only the user can open the folder, and the ledger can decrypt it."""
    secret, directory = f"secret-{new_id()}", clients.backend.directory
    workflow_id = await write_note(clients.user, tmp_path / "note", secret)
    contents = [path.read_bytes() for path in directory.rglob("*") if path.is_file()]
    assert sum(workflow_id.encode() in content for content in contents) >= 2  # both servers
    assert not any(secret.encode() in content for content in contents)
    assert stat.S_IMODE(directory.stat().st_mode) == 0o700
    assert stat.S_IMODE((directory / "backend" / "keys").stat().st_mode) == 0o600
    async with clients.backend.open_ledger() as ledger:
        (saga,) = await ledger.sagas_of(workflow_id, 1)
        view = await ledger.show(saga.id)
    assert view
    assert view.effects[0].request["text"] == secret


def test_servers_sync_commits_use_loopback_and_need_ledger_password(clients: Clients) -> None:
    """Both sync every commit and listen on loopback, away from 7233. PostgreSQL needs a password that `ps` lacks."""
    login = conninfo_to_dict(clients.backend.ledger_dsn)
    with psycopg.connect(clients.backend.ledger_dsn) as connection:
        query = "select current_setting('fsync'), current_setting('synchronous_commit')"
        assert connection.execute(query).fetchone() == ("on", "on")
    for user in (login["user"], "postgres"):
        with pytest.raises(psycopg.OperationalError, match="password"):
            psycopg.connect(
                host=login["host"], port=login["port"], user=user, dbname="ledger", password="postgres"
            )
    watchdogs = find_backend_processes(clients.backend.directory)[0].children()
    servers = [server for watchdog in watchdogs for server in watchdog.children()]
    arguments = [argument for process in servers for argument in process.cmdline()]
    assert "synchronous=2" in arguments
    assert not any(str(login["password"]) in argument for argument in arguments)
    listening = [
        each.laddr for server in servers for each in server.net_connections() if each.status == "LISTEN"
    ]
    assert {address.ip for address in listening} == {"127.0.0.1"}
    assert not {7233, 8233} & {address.port for address in listening}


def test_http_api_denies_foreign_host_header(clients: Clients) -> None:
    """It is denied, so a web page cannot read it."""
    port = ports.remembered(clients.backend.directory / "backend" / "ports.json")["temporal-http"]
    request = urllib.request.Request(
        f"http://127.0.0.1:{port}/api/v1/namespaces", headers={"Host": "page.test"}
    )
    with pytest.raises(urllib.error.HTTPError) as raised:
        DIRECT.open(request)
    with raised.value as response:
        assert response.code == 403


async def test_configured_servers_are_used_instead_of_starting_backend(
    clients: Clients, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """They take precedence, and nothing is started."""
    monkeypatch.setenv("RESCIND_MCP_DIRECTORY", str(tmp_path / "private"))
    monkeypatch.setenv("TEMPORAL_ADDRESS", clients.backend.address)
    monkeypatch.setenv("RESCIND_LEDGER_DSN", clients.backend.ledger_dsn)
    async with open_backend() as backend, backend.open_ledger() as ledger:
        await backend.ensure_running()
        await ledger.sagas("", 1)
        client = await backend.connect()
    assert client.service_client.config.target_host == clients.backend.address
    assert list((tmp_path / "private").iterdir()) == []
