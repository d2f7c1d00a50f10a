"""A worker that can be killed, a provider that can hold its responses, and an operator who acts on alerts."""

import asyncio
import os
import re
import shlex
import sys
from collections import Counter
from collections.abc import AsyncGenerator, Callable
from contextlib import AsyncExitStack, asynccontextmanager, closing, suppress
from pathlib import Path
from typing import Any

from temporalio.client import Client, ScheduleOverlapPolicy

from rescind.recovery import SWEEP_ID
from rescind_dev.temporal import find_program
from tests.rescind.sagas import Handle, eventually
from tests.support.faults.process import Process
from tests.support.forked import ROOT, run
from tests.system.applications.program import Entry
from tests.system.applications.provider import Provider, build_response, get_url, read_request
from tests.system.applications.trial import wait_for_alerts
from tests.system.harness import wait_for_outcome

WAIT_SECONDS = 180
_TASK_QUEUE = "pivots"


class HoldingProvider(Provider):
    """Declines the writes in `closed`, and answers nothing about an order once it has booked a write in `holds`."""

    def __init__(self) -> None:
        super().__init__()
        self.closed: set[tuple[str, str]] = set()
        self.holds: set[tuple[str, str]] = set()
        self.reads = Counter[str]()

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with closing(writer), suppress(asyncio.IncompleteReadError, ConnectionError):
            request = await read_request(reader)
            order, is_read = request.order, request.method == "GET"
            self.reads[order] += is_read
            is_declined = not is_read and (order, request.collection) in self.closed
            response = build_response(
                *((422, {"error": "declined"}) if is_declined else self._answer(request))
            )
            await eventually(
                lambda: all((order, each) not in self.holds for each in self.books[order]),
                within=WAIT_SECONDS,
            )
            writer.write(response)


class Deployment(AsyncExitStack):
    """A namespace and a ledger with one worker process, which has the default timings."""

    def __init__(self, client: Client, dsn: str, provider: HoldingProvider, folder: Path) -> None:
        super().__init__()
        self.client, self.provider, self._folder, self._starts = client, provider, folder, 0
        self.environment = {
            "PYTHONPATH": str(ROOT),
            "TEMPORAL_ADDRESS": client.service_client.config.target_host,
            "TEMPORAL_NAMESPACE": client.namespace,
            "RESCIND_LEDGER_DSN": dsn,
            "PROVIDER_URL": get_url(provider),
            "ALERT_URL": f"{get_url(provider)}/operators/alerts",
            "TASK_QUEUE": _TASK_QUEUE,
        }

    async def replace_worker(self) -> None:
        """Kill any running worker with SIGKILL, and start another."""
        await self.aclose()
        self._starts += 1
        command, log = (
            [sys.executable, "-m", f"{__package__}.worker"],
            self._folder / f"worker-{self._starts}.log",
        )
        worker = await self.enter_async_context(Process(command, self.environment, log, cwd=self._folder))
        await worker.line("^polling", within=WAIT_SECONDS)


class Story:
    """One workflow ID as its provider and its operator see it. An `item` is one of its periods or sellers."""

    def __init__(self, deployment: Deployment, name: str) -> None:
        self.deployment, self.provider, self.name = deployment, deployment.provider, name
        self.handle: Handle = deployment.client.get_workflow_handle(name)

    async def start(self, workflow: str, *arguments: Any) -> Handle:
        return await self.deployment.client.start_workflow(
            workflow, args=[self.name, *arguments], id=self.name, task_queue=_TASK_QUEUE
        )

    async def wait_for_end(self) -> tuple[str, Any]:
        return await wait_for_outcome(self.handle, WAIT_SECONDS)

    async def wait_until(self, condition: Callable[[], object]) -> None:
        await eventually(lambda: bool(condition()), within=WAIT_SECONDS)

    def _get_order(self, item: int | None) -> str:
        return self.name if item is None else f"{self.name}.{item}"

    def count(self, item: int | None = None) -> Counter[str]:
        """Return the number of entries in each collection of the books."""
        return Counter(
            {name: len(entries) for name, entries in self.provider.books[self._get_order(item)].items()}
        )

    def decline(self, collection: str, item: int | None = None) -> None:
        self.provider.closed.add((self._get_order(item), collection))

    def hold(self, collection: str, item: int | None = None) -> None:
        self.provider.holds.add((self._get_order(item), collection))

    @asynccontextmanager
    async def during_holds(self) -> AsyncGenerator[None]:
        """Run the block once each held write is booked, and before its caller has a response."""
        holds = set(self.provider.holds)
        await self.wait_until(lambda: all(name in self.provider.books[order] for order, name in holds))
        yield
        self.provider.holds -= holds

    async def terminate(self) -> None:
        """Terminate the workflow, and bring the next sweep forward."""
        await self.handle.terminate()
        await self.deployment.client.get_schedule_handle(SWEEP_ID).trigger(
            overlap=ScheduleOverlapPolicy.BUFFER_ONE
        )

    async def reset(self, point: str, run_id: str | None = None) -> None:
        """Reset a run, by default the latest, although no alert has advised it."""
        run_id = run_id or (await self.handle.describe()).run_id
        await self.execute(
            f"temporal workflow reset -w {self.name} -r {run_id} --type {point} --reason mistake"
        )

    async def execute(self, command: str, *, code: int = 0) -> str:
        program, *words = shlex.split(command.replace("--dry-run", ""))
        if program == "rescind" and words[0] in ("undo", "keep", "resume"):
            words.append("--yes")
        environment = self.deployment.environment
        if program == "rescind":
            words = ["-m", "rescind", *words]
        else:
            words = [str(find_program(os.environ).path), *words, "--address", environment["TEMPORAL_ADDRESS"]]
        result = await asyncio.to_thread(run, words, os.environ | environment)
        assert result.code == code, (command, result)
        return result.out

    @property
    def alerts(self) -> list[Entry]:
        """The alerts and all-clears about this workflow ID, including the sweeper's findings."""
        alerts = self.provider.books["operators"].get("alerts", [])
        return [each for each in alerts if self.name in (each["saga"] or each["text"])]

    async def wait_for_advice(self, verb: str, key: object = None) -> dict[str, str]:
        """Wait until a saga's latest alert offers this command, and return all of its commands by verb.

        For a failed step, whose alert begins with `hold`, `approve` and `reject` come from the alert's `show`.
        """

        def find_commands() -> dict[str, str]:
            latest = {each["saga"]: each for each in self.alerts if each["saga"]}.values()
            texts = [each["text"] for each in latest if key is None or _get_key(each) == str(key)]
            return _list_commands("".join(texts[-1:]))

        if verb not in ("approve", "reject"):
            await self.wait_until(lambda: verb in find_commands())
            return find_commands()
        await self.wait_until(
            lambda: {"hold", "resume"} <= (found := find_commands()).keys() and "keep" not in found
        )
        return _list_commands(await self.execute(find_commands()["show"]))

    async def follow(self, verb: str, key: object = None, *, code: int = 0) -> None:
        await self.execute((await self.wait_for_advice(verb, key))[verb], code=code)

    async def list_paged(self) -> set[str]:
        """Return the key of each saga that has had an alert, after a further sweep and each alert's all-clear."""

        def list_open() -> list[Entry]:
            return [each for each in {each["saga"]: each for each in self.alerts}.values() if each["number"]]

        await self.wait_until(lambda: not list_open())
        await wait_for_alerts(
            self.deployment.client, lambda sender: self.name not in sender or bool(list_open())
        )
        assert list_open() == []
        return set(map(_get_key, self.alerts))


def _list_commands(text: str) -> dict[str, str]:
    return {match[2]: match[1] for match in re.finditer(r"^\s+(rescind (\w+) .*)", text, re.M)}


def _get_key(alert: Entry) -> str:
    return alert["saga"].partition("~")[2] if alert["saga"] else "the sweeper"
