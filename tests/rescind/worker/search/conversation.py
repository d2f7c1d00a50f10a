"""Runs each operation of Rescind only once for all lives that look the same up to its end.

Everything outside Rescind is a question to the world, so equal answers give an equal run. For example, Rescind cannot
tell a lost request from a lost response until it looks. A tree of questions and answers keeps the result of each
operation, such as an activity's attempt, and the ledger's rows after it.
"""

from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from typing import Any

from tests.rescind.worker.search.engine import Engine, Snapshot
from tests.rescind.worker.search.provider import Answer
from tests.rescind.worker.search.world import Question, World

_OPERATION_SECONDS = 1 / 64


@dataclass(slots=True)
class Node:
    """The operations that end after a sequence of answers, by their number, and the question that follows them."""

    operations: dict[int, tuple[Any, Snapshot]] = field(default_factory=dict)
    question: Question | None = None
    children: dict[Any, Node] = field(default_factory=dict)

    def follow(self, answer: Any) -> Node:
        if answer not in self.children:
            self.children[answer] = Node()
        return self.children[answer]

    def replay(self, world: World) -> bool:
        """Put the known questions to a world. Return False if it gives an answer that Rescind has not had yet."""
        node = self
        while node and node.question:
            node = node.children.get(world.answer(node.question))
        return node is not None and node is not self


class Conversation:
    """One life's path through the tree. If there is a `trace`, it receives a line for each event."""

    def __init__(self, engine: Engine, world: World, root: Node, trace: list[str] | None = None) -> None:
        self._engine, self._world, self._node, self._trace = engine, world, root, trace
        self._snapshot, self._operations = Snapshot(), 0
        self._given_answers: list[Any] = []
        self._interruption: tuple[str, Snapshot] | None = None
        self._error: Exception | None = None
        engine.now = 0.0

    def ask(self, method: str, *arguments: Any) -> Any:
        """Return the world's answer. A killed attempt runs on, but reaches nobody, and its writes are discarded."""
        if self._interruption:
            return Answer("timeout")
        question = Question(self._engine.now, method, arguments)
        try:
            assert self._node.question in (None, question), f"{question} was {self._node.question} before"
            answer = self._given_answers.pop(0) if self._given_answers else self._world.answer(question)
        except Exception as error:
            self._error = error  # Rescind would take it for an error of the activity.
            raise
        self._node.question = question
        self._node = self._node.follow(answer)
        self.log(f"{method}({', '.join(map(str, arguments))}) -> {answer}")
        if isinstance(answer, Answer) and answer.kind in ("killed", "endless"):
            self._interruption = answer.kind, Snapshot(self._engine.save().number, self._engine.now)
            return Answer("timeout")
        return answer

    def log(self, line: str) -> None:
        if self._trace is not None:
            self._trace.append(f"{self._engine.now:7.1f}  {line}")

    async def run_once(self, operation: Callable[..., Awaitable[Any]], *arguments: Any) -> Any:
        """Return the operation's result, or else `killed` or `endless`. Only an operation may use the ledger."""
        self._operations += 1
        start, number = self._node, self._operations
        while number not in self._node.operations and self._node.question:
            self._given_answers.append(self._world.answer(self._node.question))
            self._node = self._node.follow(self._given_answers[-1])
        if number not in self._node.operations:
            self._node = start
            self._engine.load(self._snapshot)
            ending = await operation(*arguments), self._engine.save()
            if self._error:
                raise self._error
            assert not self._given_answers, "the operation asked more questions before"
            self._node.operations[number] = self._interruption or ending
        self._given_answers, self._interruption = [], None
        result, self._snapshot = self._node.operations[number]
        self._engine.now = self._snapshot.now + _OPERATION_SECONDS
        return result
