"""Runs conversations on worker processes of the current code or of a release, and collects the evidence."""

import asyncio
import os
import sys
from collections.abc import Sequence
from contextlib import suppress
from datetime import timedelta
from pathlib import Path

from temporalio.client import (
    Client,
    WorkflowFailureError,
    WorkflowUpdateFailedError,
    WorkflowUpdateRPCTimeoutOrCancelledError,
)
from temporalio.contrib.pydantic import pydantic_data_converter

from rescind import SagaReport, get_saga_report
from rescind._core.ledger._report import build_report_from_ledger
from rescind.ledger import Ledger, install
from tests.rescind.namespaces import client_with_sweeper, new_namespace
from tests.rescind.sagas import Handle
from tests.support.databases import create_database
from tests.support.faults.process import Process
from tests.support.forked import ROOT
from tests.system.applications.provider import get_url
from tests.system.applications.trial import wait_for_alerts
from tests.system.conversations.evidence import Evidence
from tests.system.conversations.provider import ScriptedProvider
from tests.system.conversations.scripts import Conversation
from tests.system.harness import STALL_SECONDS, fetch_namespace_id

MIN_CONVERSATIONS_FOR_KILL = 20
_CONCURRENT_CONVERSATIONS = 12
_CONVERSATIONS_PER_KILL = 100
"""The kills alternate between the two workers, so the whole trial needs at least twice this number."""


async def _wait_for_report(handle: Handle) -> SagaReport | None:
    with suppress(WorkflowFailureError):
        return await handle.result()
    return await get_saga_report(handle)


async def _converse(client: Client, provider: ScriptedProvider, evidence: Evidence) -> None:
    conversation, handle = evidence.conversation, None
    is_chat = len(conversation.turns) > 1
    for script in conversation.turns:
        turn = provider.begin_turn(evidence, script)
        handle = handle or await client.start_workflow(
            "SupportChat" if is_chat else "SupportRequest",
            conversation,
            id=conversation.name,
            task_queue=conversation.task_queue,
            task_timeout=timedelta(seconds=20),  # a framework's first run is slow on a busy machine
            result_type=SagaReport,
        )
        report = handle.execute_update("say", result_type=SagaReport) if is_chat else _wait_for_report(handle)
        try:
            turn.report = await asyncio.wait_for(report, STALL_SECONDS)
        except (TimeoutError, WorkflowUpdateFailedError, WorkflowUpdateRPCTimeoutOrCancelledError) as error:
            evidence.error = f"{error!r}: {error.__cause__!r}"
            return


async def _run_conversations(client: Client, provider: ScriptedProvider, found: list[Evidence]) -> None:
    waiting, period = enumerate(found), min(len(found), _CONVERSATIONS_PER_KILL)

    async def take_conversations() -> None:
        for number, evidence in waiting:
            if number % period == period * 2 // 3 and period >= MIN_CONVERSATIONS_FOR_KILL:
                provider.pending_kills.add(("openai", "others")[number // period % 2])
            await _converse(client, provider, evidence)

    async with asyncio.TaskGroup() as group:
        for _ in range(_CONCURRENT_CONVERSATIONS):
            group.create_task(take_conversations())


async def _read_final_reports(client: Client, dsn: str, found: list[Evidence]) -> None:
    install(dsn)  # upgrades the ledger of a release
    namespace = await fetch_namespace_id(client)
    async with Ledger(dsn, connections=1) as ledger:
        for turn in (turn for evidence in found for turn in evidence.turns if turn.report):
            view = await ledger.show(f"{namespace}/{turn.report.saga}")
            turn.final_report = view and build_report_from_ledger(view)


async def run_trial(
    servers: dict[str, str], folder: Path, conversations: Sequence[Conversation], code: Path = ROOT
) -> list[Evidence]:
    """Run the conversations, and kill workers meanwhile. `folder` receives the log and the evidence."""
    address, dsn = servers["TEMPORAL_ADDRESS"], create_database(servers)[0]
    namespace = await new_namespace(address, "conversations")
    client = await Client.connect(address, namespace=namespace, data_converter=pydantic_data_converter)
    async with ScriptedProvider() as provider:
        environment = {
            "PYTHONPATH": os.pathsep.join(map(str, (code, ROOT))),
            "TEMPORAL_ADDRESS": address,
            "TEMPORAL_NAMESPACE": namespace,
            "RESCIND_LEDGER_DSN": dsn,
            "PROVIDER_URL": get_url(provider),
            "OPENAI_AGENTS_DISABLE_TRACING": "1",
            "PYDANTIC_AI_NO_BANNER": "1",
        }
        command = [sys.executable, "-m", "tests.system.conversations.worker"]
        async with Process(command, environment, folder / "workers.log", cwd=folder) as process:
            await process.line(r"(?s)^polling.*polling", within=STALL_SECONDS)
            worker = provider.workers["others"]
            assert worker["code"] == str(code)
            found = [Evidence(each, defers=worker["can_defer"]) for each in conversations]
            async with client_with_sweeper(client):
                await _run_conversations(client, provider, found)
                await wait_for_alerts(
                    client, lambda sender: any(text.partition(": ")[0] in sender for text in provider.alerts)
                )
        await _read_final_reports(client, dsn, found)
        for evidence in found:
            evidence.alerts = [text for text in provider.alerts if evidence.conversation.name in text]
        (folder / "conversations.txt").write_text("\n\n".join(each.describe() for each in found))
        unrelated = set(provider.alerts).difference(*(each.alerts for each in found))
        assert not unrelated, unrelated
    return found
