"""One server plays the model and keeps the books, so it knows which response asked for each write."""

import asyncio
import os
import re
import signal
from contextlib import closing, suppress
from typing import Any

from tests.system.applications.program import Entry
from tests.system.applications.provider import Provider, Request, build_response, read_request
from tests.system.conversations.evidence import Evidence, Response, Turn, Write
from tests.system.conversations.scripts import Call, Fault, Script

_ENDINGS = {
    "success": [("end", "AgentOutcome", {"success": True, "summary": "Done."})],
    "failure": [("end", "AgentOutcome", {"success": False, "summary": "That did not work."})],
    "give_up": [("end", "give_up", {"reason": "That cannot work."})],
    "apology": [],
}


class ScriptedProvider(Provider):
    """Applies the scripts' faults, and loses the responses to some compensations.

    For each task queue in `pending_kills`, it kills the worker between its next write and the response.
    """

    def __init__(self) -> None:
        super().__init__()
        self.evidence: dict[str, Evidence] = {}
        self.pending_kills: set[str] = set()
        self._runs: dict[str, tuple[Script, Turn, Response | None]] = {}

    @property
    def workers(self) -> dict[str, Entry]:
        """The newest worker process of each task queue."""
        return {each["queue"]: each for each in self.books["operators"]["workers"]}

    @property
    def alerts(self) -> list[str]:
        return [each["text"] for each in self.books["operators"].get("alerts", [])]

    def begin_turn(self, evidence: Evidence, script: Script) -> Turn:
        name, turn = evidence.conversation.name, Turn()
        self.evidence[name] = evidence
        evidence.turns.append(turn)
        self._runs[f"{name}.{len(evidence.turns)}"] = script, turn, None
        return turn

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with closing(writer), suppress(asyncio.IncompleteReadError, ConnectionError):
            request = await read_request(reader)
            if request.method == "GET" or request.order == "operators":
                answer = self._answer(request)
            elif request.collection == "model":
                answer = self._reply(self.evidence[request.order], **request.fields)
            else:
                answer = self._write(self.evidence[request.order], request)
            if answer:
                writer.write(build_response(*answer))

    def _reply(self, evidence: Evidence, goal: str, outputs: dict[str, str]) -> tuple[int, Entry]:
        """The outputs determine the position in the script, so a retried request gets the same response."""
        script, turn, parent = self._runs[goal]
        given = [each for each in turn.responses if each.goal == goal]
        position = sum(f"{goal}-{number}-0" in outputs for number in range(len(script.responses)))
        if position == len(given):
            if given:
                given[-1].outputs = [
                    outputs[f"{goal}-{position - 1}-{n}"] for n in range(len(given[-1].calls))
                ]
            calls = [*script.responses, []][position]
            given.append(Response(goal, calls, None if calls else script.ending, parent))
            turn.responses.append(given[-1])
        response = given[position]
        if response.ending == "error":
            return 400, {}
        if response.ending:
            return 200, {"calls": _ENDINGS[response.ending], "text": "I am sorry."}
        rendered = []
        for number, call in enumerate(response.calls):
            call_id = f"{goal}-{position}-{number}"
            if call.script:
                self._runs[call_id] = call.script, turn, response
            rendered.append((call_id, *_render_call(evidence, call, call_id, outputs)))
        return 200, {"calls": rendered, "text": ""}

    def _write(self, evidence: Evidence, request: Request) -> tuple[int, Entry] | None:
        fields, earlier = request.fields, evidence.writes
        items = {each.entry: each.item for each in earlier}
        item = fields.get("item") or items.get(fields["reverses"], fields["reverses"])
        write = Write(
            request.collection,
            item,
            fields["reference"],
            reverses=fields.get("reverses"),
            is_compensation=fields["is_undo"],
        )
        write.response, write.fault = _find_origin(evidence, write)
        if write.reverses and write.reverses not in items:
            write.fault = "declined"
        evidence.turns[-1].writes.append(write)
        if write.fault == "declined":
            return 422, {"error": f"{item} is not available"}
        if write.fault == "lost request":
            return None
        status, entry = self._answer(request)
        write.entry = None if entry["id"] in items else entry["id"]
        if (queue := evidence.conversation.task_queue) in self.pending_kills:
            self.pending_kills.remove(queue)
            os.kill(self.workers[queue]["pid"], signal.SIGKILL)
            write.fault, evidence.has_killed_worker = "lost response", True
        return None if write.fault else (status, entry)


def _find_origin(evidence: Evidence, write: Write) -> tuple[Response | None, Fault | None]:
    """Return the response that asked for a write, and its fault. Of the faults, only a decline also meets a retry."""
    if first := next((each for each in evidence.writes if each.reference == write.reference), None):
        return first.response, "declined" if first.fault == "declined" else None
    if write.is_compensation:
        return None, None if len(evidence.writes) % 5 else "lost response"
    origins = (
        (response, call.fault)
        for response in reversed(evidence.turns[-1].responses)
        for call in response.calls
        if (call.function, call.item) == (write.function, write.item)
    )
    return next(origins, (None, None))


def _render_call(
    evidence: Evidence, call: Call, call_id: str, outputs: dict[str, str]
) -> tuple[str, dict[str, Any]]:
    """Return a call's function name and arguments. If a charge was never booked, its refund invents a payment."""
    customer = evidence.conversation.name
    if call.function == "refund":
        payments = (each.entry for each in evidence.writes if each.item == call.item and each.entry)
        return "activity-refund", {"customer": customer, "payment": next(payments, call.item)}
    if call.function == "undo":
        return "undo", {"turns": [int(call.item)], "dry_run": False}
    if call.function == "undo_to":
        return "undo_to", {"savepoint": ["", *re.findall(r"savepoint-\d+", " ".join(outputs.values()))][-1]}
    if call.item:
        return f"activity-{call.function}", {"customer": customer, "item": call.item}
    return call.function, {"ask": {"input": call_id}, "delegate": {"goal": call_id}, "savepoint": {}}[
        call.function
    ]
