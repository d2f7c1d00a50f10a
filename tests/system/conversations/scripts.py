"""What the model says in a conversation, and how a seed draws it."""

from __future__ import annotations

import itertools
import random
from dataclasses import dataclass, replace
from typing import Literal, get_args

Framework = Literal["pydantic-ai", "openai-agents", "langgraph", "agent-calls", "activity-as-tool"]
Fault = Literal["declined", "lost request", "lost response"]
Ending = Literal["success", "failure", "apology", "give_up", "error"]
"""An `AgentOutcome` with or without success, plain text, the built-in function, or HTTP 400."""

FRAMEWORKS: tuple[Framework, ...] = get_args(Framework)
ON_OPENAI = ("openai-agents", "activity-as-tool")
REVERSIBLE = ("charge", "book", "wire")
IRREVERSIBLE = ("refund", "message", "email")


@dataclass(frozen=True)
class Call:
    """A function call. `item` names a write, the charge to refund, or the turn to undo.

    `delegate` runs the `script` of a sub-agent in a savepoint, and `ask` runs it through a bare `as_tool`.
    """

    function: str
    item: str = ""
    fault: Fault | None = None
    script: Script | None = None

    def __repr__(self) -> str:
        return f"{self.function}({', '.join(map(str, filter(None, (self.item, self.fault, self.script))))})"


@dataclass(frozen=True)
class Script:
    """The responses of one agent run. The model follows them whatever its tools return."""

    responses: list[list[Call]]
    ending: Ending = "success"

    def __repr__(self) -> str:
        return " ".join(map(str, (*self.responses, self.ending)))


@dataclass(frozen=True)
class Conversation:
    """A single saga if it has one turn, and otherwise a chat.

    With `shows_errors`, a failed `activity_as_tool` call is reported to the model instead of ending the run.
    """

    name: str
    framework: Framework
    turns: list[Script]
    streams: bool = False
    shows_errors: bool = False

    @property
    def task_queue(self) -> str:
        return "openai" if self.framework in ON_OPENAI else "others"


class _Generator:
    def __init__(self, seed: int) -> None:
        self.random, self.framework = random.Random(seed), FRAMEWORKS[seed % len(FRAMEWORKS)]
        self._numbers, self._charges = itertools.count(1), list[str]()

    def _pick(self, **weights: float) -> str:
        return self.random.choices([*weights], [*weights.values()])[0]

    def _draw_write(self) -> Call:
        function = self._pick(charge=5, book=4, wire=2, message=1, email=3)
        faults = {
            None: 10,
            "declined": {"book": 7, "email": 1}.get(function, 0),
            "lost request": 1 if function == "wire" else 0.5,
            "lost response": 5 if function == "wire" else 1.5,
        }
        return self._create_write(function, self.random.choices([*faults], [*faults.values()])[0])

    def _create_write(self, function: str, fault: Fault | None = None) -> Call:
        # There are only two emails, so that equal ones meet across savepoints and sub-agents.
        item = self._pick(receipt=2, summary=1) if function == "email" else f"item-{next(self._numbers)}"
        if function == "charge":
            self._charges.append(item)
        return Call(function, item, fault)

    def _draw_writes(self) -> list[Call]:
        calls = [self._draw_write() for _ in range(self.random.choice((1, 1, 2)))]
        if self.random.random() < 0.35:
            calls.append(self._create_write(self._pick(message=1, email=2)))
        if self.random.random() < 0.1:
            calls.append(calls[0])
        return calls

    def _draw_delegation(self) -> list[Call]:
        function = self._pick(delegate=1, ask=2 * (self.framework in ON_OPENAI))
        responses = [self._draw_writes() for _ in range(self.random.choice((1, 1, 2)))]
        call = Call(function, script=Script(responses, self._draw_ending(success=3)))
        is_alone = self.framework in ("langgraph", "agent-calls") or self.random.random() < 0.75
        return [call] if is_alone else [call, self._draw_write()]

    def _draw_ending(self, success: float) -> Ending:
        return self._pick(success=success, failure=2, apology=1, give_up=1, error=1)

    def draw_turn(self, number: int, moves: int) -> Script:
        responses: list[list[Call]] = []
        for _ in range(moves):
            writes = [
                call for calls in responses for call in calls if call.function in REVERSIBLE + IRREVERSIBLE
            ]
            match self._pick(
                write=5,
                delegate=2,
                retract=1,
                insist=2 if self.framework == "activity-as-tool" else 1,
                repeat=2 * bool(writes),
                refund=4 * bool(self._charges),
                undo=3 * (number > 1),
            ):
                case "write":
                    responses.append(self._draw_writes())
                case "delegate":
                    responses.append(self._draw_delegation())
                case "retract":
                    responses += [[Call("savepoint")], self._draw_writes(), [Call("undo_to")]]
                case "insist":
                    failure = self.random.choice((("wire", "lost response"), ("book", "declined")))
                    calls = [self._create_write(*failure), self._create_write(self._pick(message=1, email=2))]
                    responses += [calls, [replace(call, fault=None) for call in calls]]
                case "repeat":
                    responses.append([replace(self.random.choice(writes), fault=None)])
                case "refund":
                    fault = self.random.choice((None, None, None, "lost response"))
                    refund = Call("refund", self.random.choice(self._charges), fault)
                    responses.append([self._draw_write(), refund] if self.random.random() < 0.2 else [refund])
                case "undo":
                    responses.append([Call("undo", str(self.random.randrange(1, number)))])
        return Script(responses, self._draw_ending(success=9))


def draw_conversation(seed: int) -> Conversation:
    """Return the same conversation for the same seed. Consecutive seeds take the frameworks in turn."""
    generator = _Generator(seed)
    choose = generator.random.choice
    count = choose((1, 1, 1, 1, 2, 3))
    moves = (1, 2, 2, 3) if count == 1 else (1, 1, 2)
    return Conversation(
        f"c{seed:06}",
        generator.framework,
        [generator.draw_turn(number, choose(moves)) for number in range(1, count + 1)],
        streams=choose((True, False, False, False)) and generator.framework != "agent-calls",
        shows_errors=choose((True, True, False)) and generator.framework == "activity-as-tool",
    )
