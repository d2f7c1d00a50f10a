"""A tool that creates files, and workflows that use it."""

import uuid
from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager
from datetime import timedelta
from pathlib import Path

from temporalio import activity, workflow
from temporalio.client import Client
from temporalio.common import RetryPolicy
from temporalio.worker import UnsandboxedWorkflowRunner, Worker

from rescind import Call, Grade, Receipt, Request, Restoration, Result, Retries, Saga, Tool
from rescind.evidence import Refused
from rescind.mcp._backend import Backend

QUEUE = "notes"


class CreateNote(Request):
    """A file to create."""

    path: str
    text: str


class Note(Result):
    """The text that was written."""

    text: str


@activity.defn
async def create_note(call: Call[CreateNote]) -> Note:
    Path(call.request.path).write_text(call.request.text)  # noqa: ASYNC240
    return Note(text=call.request.text)


@activity.defn
async def delete_note(receipt: Receipt[CreateNote, Note]) -> Restoration:
    if receipt.call.request.text == "permanent":
        raise Refused("this note cannot be deleted")
    Path(receipt.call.request.path).unlink(missing_ok=True)  # noqa: ASYNC240
    return Restoration(grade=Grade.EXACT)


CREATE_NOTE = Tool(
    name="notes.create_note",
    description="Create a file; the undo deletes it.",
    forward=create_note,
    compensate=delete_note,
    is_reversible=True,
    undo_retries=Retries(maximum_attempts=1),
)


@workflow.defn
class WriteNote:
    """Creates one file in a committed saga."""

    @workflow.run
    async def run(self, request: CreateNote) -> str:
        async with Saga() as saga:
            note = await saga.step(CREATE_NOTE, request)
            await saga.commit(final=True)
        return note.text


@activity.defn
async def touch(path: str) -> str:
    Path(path).touch()  # noqa: ASYNC240
    return "touched"


@workflow.defn
class Inbox:
    """Collects messages until it is closed."""

    @workflow.init
    def __init__(self, first: str) -> None:
        self.messages, self.is_closed = [first], False

    @workflow.run
    async def run(self, first: str) -> list[str]:
        await workflow.wait_condition(lambda: self.is_closed)
        return self.messages

    @workflow.signal
    def add(self, message: str) -> None:
        self.messages.append(message)

    @workflow.signal
    def close(self) -> None:
        self.is_closed = True

    @workflow.update
    def append(self, message: str) -> int:
        self.messages.append(message)
        return len(self.messages)

    @workflow.update
    def clear(self, _reason: str) -> None:
        self.messages.clear()


@workflow.defn
class Relay:
    """Continues as new, then starts an inbox as a child and signals it."""

    @workflow.run
    async def run(self, hops: int) -> list[str]:
        if hops:
            workflow.continue_as_new(hops - 1)
        child = await workflow.start_child_workflow(Inbox.run, "from the parent")
        await workflow.get_external_workflow_handle(child.id).signal(Inbox.add, "external")
        await child.signal(Inbox.close)
        return await child


@workflow.defn
class CallTouch:
    """Schedules `touch` on any task queue."""

    @workflow.run
    async def run(self, path: str, queue: str) -> str:
        return await workflow.execute_activity(
            touch,
            path,
            activity_id="touch",
            task_queue=queue,
            start_to_close_timeout=timedelta(seconds=60),
            retry_policy=RetryPolicy(maximum_attempts=1),
        )


@asynccontextmanager
async def run_worker(backend: Backend) -> AsyncGenerator[Client]:
    """Run a worker that caches no workflow, so that every task replays its history."""
    client = await backend.connect([CREATE_NOTE])
    async with Worker(
        client,
        task_queue=QUEUE,
        workflows=[WriteNote, Inbox, Relay, CallTouch],
        activities=[touch],
        workflow_runner=UnsandboxedWorkflowRunner(),
        max_cached_workflows=0,
    ):
        yield client


async def write_note(client: Client, path: Path, text: str = "hello") -> str:
    """Create the file in a committed saga, and return the workflow ID."""
    workflow_id = f"note-{uuid.uuid4()}"
    await client.execute_workflow(
        WriteNote.run, CreateNote(path=str(path), text=text), id=workflow_id, task_queue=QUEUE
    )
    return workflow_id
